//! `--dry-run`: the registry validates a change and reports its result without applying it.

use clap::{ArgMatches, Args};
use reeve_client::v1;
use serde::Serialize;

use crate::failure::Failure;
use crate::output::operation::Operation;
use crate::output::{Page, Show};
use crate::session::{ReviewView, Session};
use crate::wait::{self, ExpectedOutcome, WaitArgs};

/// The `--dry-run` flag.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct DryRunArgs {
    /// Validate the command and show what it would do, without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// Whether the parsed command has `--dry-run`.
pub fn is_given(matches: &ArgMatches) -> bool {
    let mut levels = std::iter::successors(Some(matches), |level| Some(level.subcommand()?.1));
    levels.any(|level| matches!(level.try_get_one::<bool>("dry_run"), Ok(Some(true))))
}

/// The result of a dry run. Every output format shows that this was a dry run.
#[derive(Serialize)]
struct DryRunResult<T> {
    dry_run: bool,
    would: String,
    #[serde(flatten)]
    result: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    review: Option<ReviewView>,
    #[serde(skip)]
    page: Page,
}

impl<T: Serialize> Show for DryRunResult<T> {
    fn page(&self) -> Page {
        let message = format!("{}; nothing was changed", self.would);
        // A state such as `running` or `revoked` would read as if the change had been made.
        let page = Page::from(message).and(self.page.clone().without("state"));
        match &self.review {
            Some(review) => page.and(Page::sentences(review.text())),
            None => page,
        }
    }
}

impl DryRunArgs {
    /// Prints the result of a change. In a dry run, `would` describes what the change would have done.
    pub fn print(
        self,
        session: &Session,
        would: String,
        result: impl Show + Serialize,
    ) -> Result<(), Failure> {
        match self.dry_run {
            true => show(session, would, result.page(), result),
            false => session.print(&result),
        }
    }

    /// Prints a started operation, or waits for it, according to the flags in `wait`. In a dry run, prints the planned
    /// steps instead.
    pub async fn answer(
        self,
        session: &Session,
        would: String,
        operation: Option<v1::Operation>,
        wait: &WaitArgs,
        goal: ExpectedOutcome,
    ) -> Result<(), Failure> {
        match (self.dry_run, operation) {
            (true, Some(operation)) => self.print(session, would, unborn(operation)),
            (_, operation) => wait::answer(session, operation, wait, goal).await,
        }
    }
}

/// Waits for an operation according to the flags in `wait`. In a dry run, prints the planned steps instead.
pub async fn finish(
    session: &Session,
    would: String,
    operation: Option<v1::Operation>,
    trial: DryRunArgs,
    wait: &WaitArgs,
) -> Result<(), Failure> {
    trial.answer(session, would, operation, wait, ExpectedOutcome::Done).await
}

/// Prints a dry run's result. The table format shows only the sentence in `would`; the other formats add `result`.
pub fn print_result(session: &Session, would: String, result: impl Serialize) -> Result<(), Failure> {
    show(session, would, Page::default(), result)
}

fn show(session: &Session, would: String, page: Page, result: impl Serialize) -> Result<(), Failure> {
    session.print(&DryRunResult { dry_run: true, would, result, review: session.take_review(), page })
}

/// Prepares the operation that a dry run planned for printing. Omits the id and creation time, because the operation
/// was never stored. If the operation would take a new backup, also omits that backup's id.
pub fn unborn(mut operation: v1::Operation) -> Operation {
    use v1::operation::Kind::{Drill, Verify};
    // `data_time` distinguishes two kinds of restore. It is set if the restore reads an existing backup. It is not
    // set for a point-in-time restore, whose `backup_id` names a backup that does not exist yet.
    let takes_backup = operation.steps.iter().any(|step| step.name == "take_backup");
    let is_check = matches!(operation.kind(), Verify | Drill) && !takes_backup;
    let reads_existing_backup = operation.data_time.is_some() || is_check;
    if !reads_existing_backup {
        operation.backup_id.clear();
    }
    Operation::from(v1::Operation { id: String::new(), create_time: None, ..operation })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::region::views::Region;
    use crate::output::ToJson;
    use crate::output::env::env;

    #[test]
    fn a_dry_run_names_only_a_backup_that_exists() {
        use v1::operation::Kind;
        let known = Some(prost_types::Timestamp::default());
        for (kind, data_time, expected) in [
            (Kind::Backup, None, ""),
            (Kind::Offboard, None, ""),
            (Kind::Restore, None, ""),
            (Kind::Restore, known, "b_1"),
            (Kind::Verify, None, "b_1"),
        ] {
            let planned = v1::Operation {
                id: "op_1".into(),
                kind: kind.into(),
                backup_id: "b_1".into(),
                data_time,
                ..Default::default()
            };
            let shown = unborn(planned);
            assert_eq!((shown.id.as_str(), shown.backup_id.as_str()), ("", expected), "{kind:?}");
        }
    }

    #[test]
    fn every_format_marks_a_dry_run() {
        let region = Region { name: "eu".into(), display_name: "Europe".into() };
        let would = DryRunResult {
            dry_run: true,
            would: "region eu would be created".into(),
            page: region.page(),
            result: region,
            review: None,
        };
        let message = "region eu would be created; nothing was changed\n\nregion  eu\nname    Europe";
        assert_eq!(would.table(), message);
        let line =
            r#"{"dry_run":true,"would":"region eu would be created","name":"eu","display_name":"Europe"}"#;
        assert_eq!(would.lines(), [line]);
        assert!(would.json().starts_with("{\n  \"dry_run\": true,\n  \"would\": "));
        assert!(would.yaml().unwrap().starts_with("dry_run: true\nwould: "));
        let env = env(would.to_json()).unwrap();
        assert!(
            env.contains("DRY_RUN=true\n") && env.contains("\nWOULD='region eu would be created'"),
            "{env}"
        );
    }
}
