//! Ends `tenant import --follow`, and reports the final state of the tenant and of the source database.

use std::time::Duration;

use reeve_client::v1;
use reeve_client::v1::operation::State;
use reeve_database::Error;
use reeve_database::online::import::INTERRUPTED;
use reeve_import::follow::{CANCEL_REASON, Outcome, Run};
use tokio::time::timeout;

use crate::failure::{Exit, Failure};
use crate::session::Session;
use crate::wait::{self, ExpectedOutcome};

/// How long to wait for a failed import to be undone. Until then, the tenant's slug stays taken, so an
/// immediate retry would fail.
const UNDO_TIMEOUT: Duration = Duration::from_secs(60);

/// Cleans up, and returns the operation if the tenant is active. `ended` is the finished operation, or the error that
/// stopped the import earlier.
pub(super) async fn conclude(
    run: &Run<'_>,
    ended: Result<v1::Operation, Failure>,
    session: &Session,
) -> Result<v1::Operation, Failure> {
    if let Err(failure) = &ended {
        session.print_note(&format!("stopping the import: {}", failure.what));
    }
    match run.conclude(ended.as_ref().ok().cloned()).await {
        Outcome::Undone { reopened } => {
            let failure = explain(run, ended, session).await;
            Err(match reopened {
                Ok(()) => failure,
                Err(error) => still_closed(run, &failure, &error),
            })
        }
        Outcome::Active(operation) => {
            session.print_note(&format!("{} is active; the source stays closed to connections", run.slug()));
            Ok(*operation)
        }
        Outcome::Unknown => Err(unknown(run)),
    }
}

/// Waits until the import is undone. Returns either this command's own error or the operation's error, whichever
/// better explains the failure.
async fn explain(run: &Run<'_>, ended: Result<v1::Operation, Failure>, session: &Session) -> Failure {
    let verdict = |operation: &v1::Operation| {
        let unconfirmed = || Failure::error(format!("{} ended before the switch", operation.id), "");
        wait::verdict(operation, ExpectedOutcome::Done).err().unwrap_or_else(unconfirmed)
    };
    let mut failure = match ended {
        Ok(operation) => return verdict(&operation),
        Err(failure) => failure,
    };
    let operation = match run.cancel().await {
        Some(operation) => timeout(UNDO_TIMEOUT, wait::quietly(session, &operation.id)).await.ok(),
        None => None,
    };
    if let Some(Ok(operation)) = operation.filter(|_| run.has_uploaded() && failure.exit == Exit::Error) {
        if operation.state() != State::Undone
            || (operation.reason != INTERRUPTED && !operation.detail.contains(CANCEL_REASON))
        {
            return verdict(&operation);
        }
        failure.exit = Exit::RolledBack;
    }
    let not_imported = format!("{} was not imported", run.slug());
    match failure.what == not_imported {
        true => failure,
        false => failure.doing(not_imported),
    }
}

fn still_closed(run: &Run<'_>, failure: &Failure, error: &Error) -> Failure {
    let what = format!("{} was not imported, and the source may still be closed", run.slug());
    let why = format!("{}; reopening it failed: {error}", failure.why);
    Failure::new(Exit::NeedsPerson, what, why).fix(how_to_reopen(run))
}

fn unknown(run: &Run<'_>) -> Failure {
    let (slug, id) = (run.slug(), run.operation_id().unwrap_or_default());
    let what = format!("it is not known whether {slug} will become active, so the source stays closed");
    let why = format!("the copy is complete, and the registry shows {id} neither as done nor as undone");
    Failure::new(Exit::NeedsPerson, what, why).fix(format!(
        "run `reeve op get {id}`. If the operation is done, {slug} has all the data; leave the source closed. Reopen the source only if the operation is undone. To do so, {}",
        how_to_reopen(run)
    ))
}

fn how_to_reopen(run: &Run<'_>) -> String {
    let (database, statements) = run.reopening();
    format!("connect to the database {database} and run: {statements}")
}
