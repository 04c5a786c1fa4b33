//! Waits between the tries of a statement that did not get its locks in time.

use std::time::Duration;

use reeve_domain::TenantId;
use reeve_proto::backoff::Backoff;
use tokio::time::Instant;

use crate::error::Error;
use crate::server::Server;

/// The SQLSTATEs of a lock timeout, a deadlock and a serialization failure.
const CONFLICTS: [&str; 3] = ["55P03", "40P01", "40001"];
const PAUSE_MAX: Duration = Duration::from_secs(10);
const TOOL_POLL_EVERY: Duration = Duration::from_millis(250);
/// The number of tries after which a blocking autovacuum is cancelled.
const TRIES_BEFORE_CANCEL: u32 = 3;

/// Cancels autovacuum. PostgreSQL itself cancels an autovacuum worker only after the worker has blocked a session for
/// `deadlock_timeout`. A migration never waits that long, because its lock timeout is shorter.
const CANCEL_AUTOVACUUM: &str = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity \
    WHERE datname = $1 AND backend_type = 'autovacuum worker' AND query NOT LIKE '%(to prevent wraparound)'";
const OLDEST_TRANSACTION: &str = "SELECT format('process %s (%s, open for %s s)', pid, \
        coalesce(nullif(state, 'active'), backend_type), round(extract(epoch FROM now() - xact_start))) \
    FROM pg_stat_activity WHERE datname = $1 AND xact_start IS NOT NULL AND application_name <> 'reeve-migrate' \
    ORDER BY xact_start LIMIT 1";

/// How long a migration waits for locks.
#[derive(Clone, Copy, Debug)]
pub struct LockLimits {
    /// The lock timeout of one try. The tenant's own statements queue behind the migration for at most this long.
    pub timeout: Duration,
    /// The total time for all tries of one transaction.
    pub retry_for: Duration,
}

/// The retries of one migration.
pub struct LockRetry<'a> {
    server: &'a Server,
    tenant: &'a TenantId,
    pub limits: LockLimits,
    /// Receives a status message while the migration waits for a lock, and an empty string when the wait ends.
    report: &'a (dyn Fn(&str) + Sync),
    backoff: Backoff,
    /// When the current transaction first failed, and how many times it has failed.
    waiting: Option<(Instant, u32)>,
    /// The number of retries across all transactions.
    pub retries: u32,
}

impl<'a> LockRetry<'a> {
    pub fn new(
        server: &'a Server,
        tenant: &'a TenantId,
        limits: LockLimits,
        report: &'a (dyn Fn(&str) + Sync),
    ) -> LockRetry<'a> {
        LockRetry {
            server,
            tenant,
            limits,
            report,
            backoff: Backoff::between(limits.timeout.min(PAUSE_MAX), PAUSE_MAX),
            waiting: None,
            retries: 0,
        }
    }

    /// Waits until the next try is due. Fails if `error` is not a lock conflict, or if the retry time is used up.
    pub(crate) async fn wait_after(&mut self, error: Error, tried_since: Instant) -> Result<(), Error> {
        if !CONFLICTS.contains(&error.code()) {
            return Err(error);
        }
        let (since, tries) = self.waiting.unwrap_or((tried_since, 0));
        self.waiting = Some((since, tries + 1));
        let oldest = sqlx::query_scalar(OLDEST_TRANSACTION).bind(self.server.database(self.tenant));
        let oldest: Option<String> = oldest.fetch_optional(self.server).await?;
        let oldest = oldest.map_or(String::new(), |one| format!("; the oldest transaction is {one}"));
        let Some(left) = self.limits.retry_for.checked_sub(since.elapsed()) else {
            let seconds = since.elapsed().as_secs();
            let why = format!("{error}: gave up after {} tries in {seconds} s{oldest}", tries + 1);
            return Err(Error::permanent("LOCK_TIMEOUT", why));
        };
        (self.report)(&format!("waiting for a lock{oldest}"));
        self.retries += 1;
        tokio::time::sleep(self.backoff.note(Instant::now()).min(left)).await;
        if tries + 1 >= TRIES_BEFORE_CANCEL {
            let cancel = sqlx::query(CANCEL_AUTOVACUUM).bind(self.server.database(self.tenant));
            match cancel.execute(self.server).await.map_err(Error::from) {
                // An account that is not a superuser may be unable to cancel autovacuum, and has to wait.
                Err(error) if error.code() != "42501" => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Waits until the next try for `lock`, which the migration tool holds. Fails if the retry time is used up.
    pub(super) async fn wait_for_tool(&self, lock: &str, since: Instant) -> Result<(), Error> {
        if since.elapsed() >= self.limits.retry_for {
            let why = format!("gave up waiting for {lock}, after {} s", since.elapsed().as_secs());
            return Err(Error::permanent("LOCK_TIMEOUT", why));
        }
        (self.report)(&format!("waiting for {lock}"));
        tokio::time::sleep(TOOL_POLL_EVERY).await;
        Ok(())
    }

    pub(super) fn end_wait(&self) {
        (self.report)("");
    }

    /// Records that the transaction got its locks. The next transaction gets the full retry time.
    pub(super) fn succeeded(&mut self) {
        if self.waiting.take().is_some() {
            self.backoff.reset();
            self.end_wait();
        }
    }
}
