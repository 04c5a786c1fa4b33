//! Ends an import, however far it has come: decides whether the source is reopened, and removes what was created there.
//!
//! The source is reopened only if the tenant can no longer become active. Otherwise both could take writes.

use std::time::Duration;

use reeve_client::v1;
use reeve_client::v1::operation::State;
use reeve_database::Error;
use reeve_database::online::import::INTERRUPTED;
use tokio::time::{sleep, timeout};

use super::copy::{POLL_EVERY, Run, Stage};
use crate::failure::{Exit, Failure};
use crate::output::operation::FinishedOperation;
use crate::transfer;
use crate::wait::{self, ExpectedOutcome};

const CANCEL_REASON: &str = "its client stopped the import";
/// How long the registry is asked whether the operation will be undone.
const DECISION_TIMEOUT: Duration = Duration::from_secs(15);
/// An import holds its slug until it is undone, and the user may repeat the command at once.
const UNDO_TIMEOUT: Duration = Duration::from_secs(60);
const REOPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// A source that has stopped answering must not keep the command from ending.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(300);
const CLEAN_UP: &str = "run `reeve tenant import --from URL --clean-up`";

/// `ended` is the operation at its end, or why the import stopped before that.
pub(super) async fn conclude(run: &Run<'_>, ended: Result<v1::Operation, Failure>) -> Result<(), Failure> {
    if let Err(failure) = &ended {
        run.session.say(&format!("stopping the import: {}", failure.what));
    }
    let is_confirmed = run.stage() == Stage::Confirmed;
    let decided = match &ended {
        Ok(operation) => Some(operation.clone()),
        Err(_) if is_confirmed => decide(run).await,
        Err(_) => None,
    };
    let state = decided.as_ref().map(v1::Operation::state);
    let is_undone = !is_confirmed || matches!(state, Some(State::Undoing | State::Undone));
    let reopened = match is_undone {
        true => reopen(run).await,
        false => Ok(()),
    };
    clean_up(run).await;

    match decided {
        _ if is_undone => {
            let failure = explain(run, ended).await;
            Err(match reopened {
                Ok(()) => failure,
                Err(error) => still_closed(run, &failure, &error),
            })
        }
        Some(operation) if operation.state() == State::Done => {
            run.session.say(&format!("{} is active; the source stays closed", run.slug));
            run.session.print(&FinishedOperation(operation.into()))
        }
        _ => Err(unknown(run)),
    }
}

/// Cancels the operation, and returns it once it is certain to be done or undone.
async fn decide(run: &Run<'_>) -> Option<v1::Operation> {
    let id = run.operation.get()?;
    let decided = async {
        loop {
            let _ = transfer::cancel(run.session, id, CANCEL_REASON).await;
            match run.look().await {
                Some(operation) if wait::has_ended(&operation) || operation.state() == State::Undoing => {
                    return operation;
                }
                _ => sleep(POLL_EVERY).await,
            }
        }
    };
    timeout(DECISION_TIMEOUT, decided).await.ok()
}

async fn reopen(run: &Run<'_>) -> Result<(), Error> {
    if within(REOPEN_TIMEOUT, run.closer.reopen()).await? {
        run.session.complain("reopened the source");
    }
    Ok(())
}

async fn clean_up(run: &Run<'_>) {
    match within(CLEAN_UP_TIMEOUT, run.foreign.clean_up()).await {
        Ok(()) => run.session.say("removed the import's publication from the source, and put its replica identities back"),
        Err(error) => run.session.complain(&format!(
            "warning: the source may still have the publication {} and its replica identities: {error}\n  fix: while the \
             source is open, {CLEAN_UP}",
            run.foreign.source.name()
        )),
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let silent = |_| Error::retry("CONNECTION", format!("the source did not answer within {limit:?}"));
    timeout(limit, work).await.map_err(silent)?
}

/// Waits for the undo, and returns the better of the command's reason and the operation's.
async fn explain(run: &Run<'_>, ended: Result<v1::Operation, Failure>) -> Failure {
    let verdict = |operation: &v1::Operation| {
        let unconfirmed = || Failure::error(format!("{} ended before the switch", operation.id), "");
        wait::verdict(operation, ExpectedOutcome::Done).err().unwrap_or_else(unconfirmed)
    };
    let mut failure = match ended {
        Ok(operation) => return verdict(&operation),
        Err(failure) => failure,
    };
    let operation = match decide(run).await {
        Some(operation) => timeout(UNDO_TIMEOUT, wait::quietly(run.session, &operation.id)).await.ok(),
        None => None,
    };
    if let Some(Ok(operation)) =
        operation.filter(|_| run.stage() > Stage::Uploading && failure.exit == Exit::Error)
    {
        if operation.state() != State::Undone
            || (operation.reason != INTERRUPTED && !operation.detail.contains(CANCEL_REASON))
        {
            return verdict(&operation);
        }
        failure.exit = Exit::RolledBack;
    }
    let not_imported = format!("{} was not imported", run.slug);
    match failure.what == not_imported {
        true => failure,
        false => failure.doing(not_imported),
    }
}

fn still_closed(run: &Run<'_>, failure: &Failure, error: &Error) -> Failure {
    let what = format!("{} was not imported, and the source may still be closed", run.slug);
    let why = format!("{}; reopening it failed: {error}", failure.why);
    Failure::new(Exit::NeedsPerson, what, why).fix(how_to_reopen(run))
}

fn unknown(run: &Run<'_>) -> Failure {
    let (slug, id) = (&run.slug, run.operation.get().map_or("", String::as_str));
    let what = format!("it is not known whether {slug} becomes active, so the source stays closed");
    let why = format!("the copy is complete, and the registry shows {id} neither as done nor as undone");
    Failure::new(Exit::NeedsPerson, what, why).fix(format!(
        "run `reeve op get {id}`. If it is done, {slug} has all the data; leave the source closed. Only if it is undone, {}",
        how_to_reopen(run)
    ))
}

fn how_to_reopen(run: &Run<'_>) -> String {
    format!("run in the database {}: {}", run.closer.outside, run.closer.reopening)
}
