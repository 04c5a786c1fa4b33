//! Ends an import at any stage. Decides whether to reopen the source, and removes the objects that the import created
//! there.
//!
//! The source is reopened only if the tenant can no longer become active. Otherwise the source and the tenant could
//! both accept writes.

use std::time::Duration;

use futures::future::LocalBoxFuture;
use reeve_client::v1;
use reeve_client::v1::operation::State;
use reeve_database::Error;
use tokio::time::{sleep, timeout};

use super::copy::{POLL_EVERY, Run, Stage, has_ended, is_activated};

/// The reason that an import gives when it cancels its own operation. "Its client" means the program that runs the
/// import.
pub const CANCEL_REASON: &str = "its client stopped the import";
/// How long to wait for the registry to decide whether the operation will be undone.
const DECISION_TIMEOUT: Duration = Duration::from_secs(15);
const REOPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for the cleanup. It lets the command exit even if the source has stopped responding.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(300);
const CLEAN_UP: &str = "run `reeve tenant import --from URL --clean-up`";

/// How an import has ended.
pub enum Outcome {
    /// The tenant is active, and the source stays closed.
    Active(Box<v1::Operation>),
    /// The tenant cannot become active. If `reopened` is an error, the source may still be closed.
    Undone { reopened: Result<(), Error> },
    /// The tenant may still become active, so the source stays closed.
    Unknown,
}

impl Run<'_> {
    /// Ends the import. `ended` is the finished operation, or `None` if the import stopped earlier.
    pub fn conclude(&self, ended: Option<v1::Operation>) -> LocalBoxFuture<'_, Outcome> {
        Box::pin(conclude(self, ended))
    }

    /// Cancels the operation, and waits until it has ended, is being undone or has activated the tenant. Returns the
    /// operation, or `None` if it never began or the wait timed out.
    pub fn cancel(&self) -> LocalBoxFuture<'_, Option<v1::Operation>> {
        Box::pin(decide(self))
    }

    /// Returns a database name and the statements that reopen the source. The statements must be run in that database.
    pub fn reopening(&self) -> (&str, &str) {
        (&self.closer.outside, &self.closer.reopening)
    }
}

async fn conclude(run: &Run<'_>, ended: Option<v1::Operation>) -> Outcome {
    let is_confirmed = run.stage() == Stage::Confirmed;
    let decided = match ended {
        None if is_confirmed => decide(run).await,
        ended => ended,
    };
    let state = decided.as_ref().map(v1::Operation::state);
    let is_undone = !is_confirmed || matches!(state, Some(State::Undoing | State::Undone));
    let outcome = match decided {
        _ if is_undone => Outcome::Undone { reopened: reopen(run).await },
        Some(operation) if is_activated(&operation) => Outcome::Active(Box::new(operation)),
        _ => Outcome::Unknown,
    };
    clean_up(run).await;
    outcome
}

async fn decide(run: &Run<'_>) -> Option<v1::Operation> {
    let id = run.operation_id()?;
    let decided = async {
        loop {
            run.caller.cancel(id, CANCEL_REASON).await;
            match run.look().await {
                Some(operation)
                    if has_ended(&operation)
                        || is_activated(&operation)
                        || operation.state() == State::Undoing =>
                {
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
        run.caller.notice("reopened the source");
    }
    Ok(())
}

async fn clean_up(run: &Run<'_>) {
    match within(CLEAN_UP_TIMEOUT, run.foreign.clean_up()).await {
        Ok(()) => run.caller.progress(
            "removed the import's publication from the source, and restored the tables' replica identities",
        ),
        Err(error) => run.caller.notice(&format!(
            "warning: the source may still have the publication {}, and the replica identities that the import set \
             on its tables: {error}\n  fix: while the source is open, {CLEAN_UP}",
            run.foreign.source.name()
        )),
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let silent = |_| Error::retry("CONNECTION", format!("the source did not answer within {limit:?}"));
    timeout(limit, work).await.map_err(silent)?
}
