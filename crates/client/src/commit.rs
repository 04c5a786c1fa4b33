//! Commits a transaction, and reports whether it was committed, was not, or may have been.

use std::{cell::Cell, io, sync::LazyLock, time::Duration};

use sqlx::{
    Executor, Postgres, Transaction,
    postgres::{PgDatabaseError, PgSeverity},
};
use tokio::time::{Instant, timeout_at};
use tracing::{
    Dispatch, Event, Level, Metadata, Subscriber,
    instrument::WithSubscriber,
    level_filters::{LevelFilter, STATIC_MAX_LEVEL},
    span,
};

/// Runs before COMMIT, for two reasons. It fails if the transaction has already failed, whereas COMMIT would roll back
/// and report success. And it runs the deferred triggers now, so that they cannot warn during COMMIT. Any warning then
/// comes from PostgreSQL itself, and need not be recognized by its text, which may be translated.
const PREPARE: &str = "SET CONSTRAINTS ALL IMMEDIATE; SET LOCAL client_min_messages = warning";

/// Why [`commit`] did not succeed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CommitError {
    /// The transaction had no effect, so it is safe to run it again.
    #[error("the transaction was not committed")]
    NotCommitted(#[source] sqlx::Error),
    /// The transaction may have been committed. Find out from the data before you run it again.
    #[error("the outcome of the commit is unknown: {reason}")]
    OutcomeUnknown { reason: &'static str, source: Option<sqlx::Error> },
}

/// Commits a transaction within `timeout`. `Ok` means that it has reached the standbys that the group's durability requires.
///
/// sqlx's own `commit` returns `Ok` when the wait for those standbys was cancelled, although a failover may still undo
/// the transaction. This function never retries and never cancels a statement. It costs one more round trip.
///
/// sqlx exposes PostgreSQL's warnings only as `tracing` events, so COMMIT runs under a subscriber of its own. A program
/// that reads `tracing` events through the `log` crate needs tracing's feature `log-always` to keep getting them.
pub async fn commit(
    mut transaction: Transaction<'static, Postgres>,
    timeout: Duration,
) -> Result<(), CommitError> {
    if STATIC_MAX_LEVEL < LevelFilter::WARN {
        let why = "a max_level feature of tracing hides PostgreSQL's warnings; allow the level warn";
        return Err(CommitError::NotCommitted(sqlx::Error::Configuration(why.into())));
    }
    // `Duration::MAX` would overflow.
    let deadline = Instant::now() + timeout.min(Duration::from_secs(u32::MAX.into()));
    timeout_at(deadline, transaction.execute(PREPARE))
        .await
        .unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
        .map_err(CommitError::NotCommitted)?;

    let committing = WARNED.scope(Cell::new(false), async {
        let result = transaction.commit().with_subscriber(DISPATCH[0].clone()).await;
        (result, WARNED.with(Cell::get))
    });
    let (reason, source) = match timeout_at(deadline, committing).await {
        Ok((Ok(()), false)) => return Ok(()),
        Ok((Err(error), false)) if is_rollback(&error) => return Err(CommitError::NotCommitted(error)),
        Ok((Ok(()), true)) => (
            "PostgreSQL sent a warning during COMMIT, as it does when it stops waiting for the standbys",
            None,
        ),
        Ok((Err(error), _)) => ("the connection was lost after COMMIT was sent", Some(error)),
        Err(_) => ("PostgreSQL did not answer COMMIT in time", None),
    };
    Err(CommitError::OutcomeUnknown { reason, source })
}

/// PostgreSQL raises ERROR only before it writes the commit record. FATAL and PANIC may come after it.
fn is_rollback(error: &sqlx::Error) -> bool {
    let error = error.as_database_error();
    let error = error.and_then(|error| error.try_downcast_ref::<PgDatabaseError>());
    error.is_some_and(|error| error.severity() == PgSeverity::Error)
}

tokio::task_local! {
    static WARNED: Cell<bool>;
}

/// The second dispatcher is never used. While only one subscriber exists, tracing treats it as the global one, and
/// would permanently disable the warning's callsite if the first warning occurred outside a commit.
static DISPATCH: LazyLock<[Dispatch; 2]> = LazyLock::new(|| [WarningDetector; 2].map(Dispatch::new));

/// Sets [`WARNED`] when PostgreSQL sends a warning.
#[derive(Clone, Copy)]
struct WarningDetector;

impl Subscriber for WarningDetector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "sqlx::postgres::notice" && *metadata.level() <= Level::WARN
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::WARN)
    }

    fn event(&self, event: &Event<'_>) {
        if self.enabled(event.metadata()) {
            let _ = WARNED.try_with(|warned| warned.set(true));
        }
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
