//! Waits for a trial to finish. In a trial, the migrations of a push or an import run on a scratch database.

use std::time::Duration;

use reeve_client::v1::{self, ErrorReason};
use reeve_schema::{Migration, syntax_errors};
use serde::Serialize;

use crate::failure::{Exit, Failure};
use crate::session::Session;
use crate::wait::{self, ExpectedOutcome};

/// The interval between reminders that a trial is still running.
const REMINDER: Duration = Duration::from_secs(30);
const ERRORS_SHOWN_MAX: usize = 10;
pub(super) const PUSH_AGAIN: &str = "remove the cause and push again; --no-trial pushes without this check";

/// Records how the files of a push were checked.
#[derive(Debug, Serialize)]
pub(super) struct Check {
    /// "trial", "syntax" or "none".
    check: &'static str,
    pub(super) check_detail: String,
}

/// Interprets the response to a request for a trial. Returns `Ok(Ok(id))` with the id of the trial's operation, or
/// `Ok(Err(reason))` if a trial is not possible. Any other refusal is a `Failure`.
pub(crate) fn started(response: Result<String, tonic::Status>) -> Result<Result<String, String>, Failure> {
    match response.map_err(Failure::from) {
        Ok(id) => Ok(Ok(id)),
        Err(failure) => match (failure.reason, failure.field.as_deref()) {
            (Some(ErrorReason::NoCapacity), _) | (_, Some("region")) => {
                Ok(Err("no server can host a scratch database".to_owned()))
            }
            (Some(ErrorReason::PermissionDenied), _) => {
                Ok(Err("a policy denies you the action schema.try, or allows it only after an approval"
                    .to_owned()))
            }
            _ => Err(failure),
        },
    }
}

/// Waits for the end of a trial, and fails unless it passed.
pub(crate) async fn verdict(session: &Session, id: &str) -> Result<(), Failure> {
    judge(session, &ended(session, id).await?).await
}

/// Like [`verdict`], for the trial of a push. If the trial failed, the failure says what to do.
pub(super) async fn verdict_on_push(session: &Session, id: &str) -> Result<(), Failure> {
    let ended = ended(session, id).await?;
    judge(session, &ended).await.map_err(|failure| match failure.exit {
        Exit::RolledBack => failure.fix(remedy(&ended.reason)),
        _ => failure,
    })
}

/// What to do about a trial that failed with this reason or SQLSTATE.
fn remedy(reason: &str) -> String {
    let hint = match reason {
        "EXTENSION" => {
            ". If the extension can be allowed, name every extension of your files in isolation.extensions, which \
             replaces the default list, and restart the agent. For `reeve dev`, start it with REEVE_AGENT_ISOLATION__EXTENSIONS='[\"plpgsql\", \"NAME\"]'"
        }
        // An undefined function, object or schema.
        "42883" | "42704" | "3F000" => {
            ". If the files use an extension or schema that they do not create, put its CREATE statement in a file, and \
             pass --bootstrap FILE. A dump with pg_dump --schema has no extensions"
        }
        _ => "",
    };
    format!("{PUSH_AGAIN}{hint}")
}

async fn ended(session: &Session, id: &str) -> Result<v1::Operation, Failure> {
    let mut ending = std::pin::pin!(wait::quietly(session, id));
    let ended = loop {
        match tokio::time::timeout(REMINDER, &mut ending).await {
            Ok(ended) => break ended?,
            Err(_) => session.print_note(&format!("the trial is still running; see `reeve op get {id}`")),
        }
    };
    for warning in &ended.warnings {
        session.print_warning(&format!("warning: {warning}"));
    }
    Ok(ended)
}

async fn judge(session: &Session, ended: &v1::Operation) -> Result<(), Failure> {
    match ended.state() {
        v1::operation::State::Undone => Err(Failure::new(
            Exit::RolledBack,
            format!("the trial on a scratch database failed ({})", whereabouts(session, ended).await),
            format!("{}: {}", ended.reason, ended.detail),
        )),
        _ => wait::verdict(ended, ExpectedOutcome::Done),
    }
}

/// Names the trial's group, agent and operation. The group is left out if the caller cannot list the groups.
async fn whereabouts(session: &Session, trial: &v1::Operation) -> String {
    let Some(agent) = trial.steps.iter().find_map(|step| step.addressee.strip_prefix("agent/")) else {
        return format!("operation {}", trial.id);
    };
    match group_of(session, agent).await {
        Some(group) => format!("group {group}, agent {agent}, operation {}", trial.id),
        None => format!("agent {agent}, operation {}", trial.id),
    }
}

async fn group_of(session: &Session, agent: &str) -> Option<String> {
    let request = session.ask(v1::ListGroupsRequest { page_size: 1000, ..Default::default() });
    let groups = session.api().ok()?.groups().list_groups(request).await.ok()?.into_inner().groups;
    let group = groups.into_iter().find(|group| group.members.iter().any(|member| member.name == agent))?;
    Some(group.name)
}

impl Check {
    pub(super) fn not_needed() -> Check {
        Check { check: "none", check_detail: String::new() }
    }

    pub(super) fn trial() -> Check {
        Check { check: "trial", check_detail: "the files ran on an empty scratch database".to_owned() }
    }

    /// Checks the files' syntax instead of running a trial, and reports why no trial was run.
    pub(super) fn syntax<'a>(
        files: impl Iterator<Item = &'a Migration>,
        why: &str,
    ) -> Result<Check, Failure> {
        let errors = files.flat_map(|one| syntax_errors(&one.file.path, &one.up.statements));
        let errors: Vec<String> = errors.take(ERRORS_SHOWN_MAX).collect();
        match errors.is_empty() {
            true => Ok(Check {
                check: "syntax",
                check_detail: format!("syntax only, the files were not run: {why}"),
            }),
            false => Err(Failure::usage("a file is not valid SQL", errors.join("\n  also: "))),
        }
    }

    /// What was checked in place of a trial.
    pub(super) fn gap(self) -> Option<String> {
        (self.check != "trial").then_some(self.check_detail)
    }

    pub(super) fn skipped() -> Check {
        Check { check: "none", check_detail: "not checked, because of --no-trial".to_owned() }
    }
}
