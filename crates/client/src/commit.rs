//! Commits a transaction, and reports one of three outcomes: committed, not committed, or unknown.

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

/// This SQL runs just before COMMIT, for two reasons.
///
/// First, it returns an error if the transaction has already failed. COMMIT alone would roll such a transaction back
/// without reporting an error.
///
/// Second, it runs the deferred triggers early, so that they cannot raise warnings during COMMIT. PostgreSQL warns
/// during COMMIT if its wait for the synchronous standbys is cancelled. [`commit`] cannot recognize that warning by
/// its text, which the server may have translated. With the triggers out of the way, [`commit`] can assume that any
/// warning means a cancelled wait.
const PREPARE: &str = "SET CONSTRAINTS ALL IMMEDIATE; SET LOCAL client_min_messages = warning";

/// Why [`commit`] did not succeed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CommitError {
    /// The transaction had no effect, so it is safe to run it again.
    #[error("the transaction was not committed")]
    NotCommitted(#[source] sqlx::Error),
    /// The transaction may have been committed. Before you run it again, query the data to see whether it took effect.
    #[error("the outcome of the commit is unknown: {reason}")]
    OutcomeUnknown { reason: &'static str, source: Option<sqlx::Error> },
}

/// Commits a transaction within `timeout`. `Ok` means that the commit has reached as many standbys as the group's
/// durability setting requires.
///
/// If PostgreSQL's wait for those standbys is cancelled, a failover may still undo the transaction. sqlx's own
/// `commit` returns `Ok` in that case, but this function returns [`CommitError::OutcomeUnknown`]. It takes one more
/// round trip than sqlx's `commit`. It never retries and never cancels a statement.
///
/// PostgreSQL reports a cancelled wait with a warning, and sqlx exposes warnings only as `tracing` events. This
/// function therefore runs COMMIT under its own `tracing` subscriber. Once a subscriber has been set, `tracing` stops
/// forwarding events to the `log` crate. If your program relies on that forwarding, enable the `log-always` feature of
/// `tracing`.
pub async fn commit(
    mut transaction: Transaction<'static, Postgres>,
    timeout: Duration,
) -> Result<(), CommitError> {
    if STATIC_MAX_LEVEL < LevelFilter::WARN {
        let why = "a max_level feature of the tracing crate hides PostgreSQL's warnings; keep the warn level enabled";
        return Err(CommitError::NotCommitted(sqlx::Error::Configuration(why.into())));
    }
    // Cap the timeout, because adding `Duration::MAX` to an `Instant` would overflow.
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

/// Whether the error proves that the transaction was rolled back. Only the severity ERROR does: PostgreSQL can raise
/// FATAL or PANIC even after it has written the commit record.
fn is_rollback(error: &sqlx::Error) -> bool {
    let error = error.as_database_error();
    let error = error.and_then(|error| error.try_downcast_ref::<PgDatabaseError>());
    error.is_some_and(|error| error.severity() == PgSeverity::Error)
}

tokio::task_local! {
    static WARNED: Cell<bool>;
}

/// The second dispatcher is never used, but it must exist. If only one dispatcher exists, `tracing` assumes that it is
/// the global dispatcher. If sqlx then logged its first warning outside a commit, `tracing` would find no interested
/// subscriber and would permanently disable that log statement. [`commit`] would then miss all later warnings.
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
