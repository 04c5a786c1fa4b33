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
        Ok(id) if id.is_empty() => {
            Ok(Err("the registry is too old to try the files on a scratch database".to_owned()))
        }
        Ok(id) => Ok(Ok(id)),
        Err(failure) => match (failure.reason, failure.field.as_deref()) {
            (Some(ErrorReason::NoCapacity), _) | (_, Some("region")) => {
                Ok(Err("no server can host a scratch database".to_owned()))
            }
            (Some(ErrorReason::ClusterVersionTooLow), _) => {
                Ok(Err("a trial on a scratch database needs cluster version 11".to_owned()))
            }
            (Some(ErrorReason::PermissionDenied), _) => {
                Ok(Err("a policy denies you the action schema.try".to_owned()))
            }
            _ => Err(failure),
        },
    }
}

/// Waits for the end of a trial, and fails unless it passed.
pub(crate) async fn verdict(session: &Session, id: &str) -> Result<(), Failure> {
    let mut ending = std::pin::pin!(wait::quietly(session, id));
    let ended = loop {
        match tokio::time::timeout(REMINDER, &mut ending).await {
            Ok(ended) => break ended?,
            Err(_) => session.say(&format!("the trial is still running; see `reeve op get {id}`")),
        }
    };
    for warning in &ended.warnings {
        session.complain(&format!("warning: {warning}"));
    }
    match ended.state() {
        v1::operation::State::Undone => Err(Failure::new(
            Exit::RolledBack,
            "the trial on a scratch database failed",
            format!("{}: {}", ended.reason, ended.detail),
        )),
        _ => wait::verdict(&ended, ExpectedOutcome::Done),
    }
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

    pub(super) fn skipped() -> Check {
        Check { check: "none", check_detail: "not checked, because of --no-trial".to_owned() }
    }
}
