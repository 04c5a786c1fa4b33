//! `--dry-run`: the registry validates a change and reports its result without applying it.

use clap::Args;
use reeve_client::v1;
use serde::Serialize;

use crate::failure::Failure;
use crate::output::operation::Operation;
use crate::output::{Page, Show};
use crate::session::Session;
use crate::wait::{self, ExpectedOutcome, WaitArgs};

/// Whether a verb that changes something only tries to.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct DryRunArgs {
    /// Validate the command and show what it would do, without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// What would come of a change. Each form says that nothing has.
#[derive(Serialize)]
struct DryRunResult<T> {
    dry_run: bool,
    would: String,
    #[serde(flatten)]
    result: T,
    #[serde(skip)]
    page: Page,
}

impl<T: Serialize> Show for DryRunResult<T> {
    fn page(&self) -> Page {
        let message = format!("{}; nothing was changed", self.would);
        Page::from(message).and(self.page.clone())
    }
}

impl DryRunArgs {
    /// Shows what a change has made. If it was only tried, `would` says what it would have done.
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

    /// Answers a verb that begins an operation: as `wait::answer` does, or with the steps that it would have.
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

/// Waits for an operation as the flags say, or shows what a dry run would start.
pub async fn finish(
    session: &Session,
    would: String,
    operation: Option<v1::Operation>,
    trial: DryRunArgs,
    wait: &WaitArgs,
) -> Result<(), Failure> {
    trial.answer(session, would, operation, wait, ExpectedOutcome::Done).await
}

/// Shows what would be, where the sentence says all that people need.
pub fn tell(session: &Session, would: String, result: impl Serialize) -> Result<(), Failure> {
    show(session, would, Page::default(), result)
}

fn show(session: &Session, would: String, page: Page, result: impl Serialize) -> Result<(), Failure> {
    session.print(&DryRunResult { dry_run: true, would, result, page })
}

/// An operation that was not begun: it has no id yet that anybody could ask for.
pub fn unborn(operation: v1::Operation) -> Operation {
    Operation::from(v1::Operation { id: String::new(), create_time: None, ..operation })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::region::views::Region;
    use crate::output::ToJson;
    use crate::output::env::env;

    #[test]
    fn every_form_says_that_nothing_was_changed() {
        let region = Region { name: "eu".into(), display_name: "Europe".into() };
        let would = DryRunResult {
            dry_run: true,
            would: "region eu would be created".into(),
            page: region.page(),
            result: region,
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
