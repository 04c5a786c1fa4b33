//! Runs one maintenance statement, and cancels the statement if it blocks the application.

use std::time::Duration;

use reeve_domain::TenantId;
use sqlx::PgConnection;
use tokio::time::Instant;

use crate::error::Error;
use crate::identifiers::{ours, tenants_own};
use crate::progress::Progress;
use crate::schema::lock_retry::{LockLimits, LockRetry};
use crate::server::Server;

const WATCH_EVERY: Duration = Duration::from_millis(100);
const LOCK_NOT_AVAILABLE: &str = "55P03";
const QUERY_CANCELED: &str = "57014";

/// Cancels the statement of process `$1` if it has blocked a client for `$2` milliseconds. Blocking autovacuum does
/// not cause a cancellation.
const GIVE_WAY: &str = "SELECT pg_cancel_backend(own.pid) FROM pg_stat_activity own \
    WHERE own.pid = $1 AND own.application_name = 'reeve-migrate' AND EXISTS (SELECT FROM pg_stat_activity other \
        WHERE CASE WHEN other.datid = own.datid AND other.backend_type = 'client backend' AND other.wait_event_type = 'Lock' \
            THEN own.pid = ANY (pg_blocking_pids(other.pid)) AND EXISTS (SELECT FROM pg_locks l WHERE l.pid = other.pid \
                AND l.waitstart < clock_timestamp() - $2 * interval '1 millisecond') END)";

/// SQL that describes a process for a message. `other` is the process's row in `pg_stat_activity`.
pub(super) const PROCESS: &str = "format('process %s (%s, open for %s s)', other.pid, \
    coalesce(nullif(other.state, 'active'), other.backend_type), round(extract(epoch FROM now() - other.xact_start)))";

/// A session of the migration role.
pub(super) struct Statements<'a> {
    pub server: &'a Server,
    pub tenant: &'a TenantId,
    pub progress: &'a Progress,
    pub session: &'a mut PgConnection,
    pub pid: i32,
    /// Whether a statement is cancelled when it blocks the application. False if the user has agreed to block the
    /// application.
    pub gives_way: bool,
    /// The last process that was seen blocking the statement. It is reset at the start of each attempt.
    pub blocker: Option<String>,
}

impl<'a> Statements<'a> {
    pub fn retry(&self, limits: LockLimits) -> LockRetry<'a> {
        // No callback is needed: the progress report already names the relation and its blocker.
        LockRetry::new(self.server, self.tenant, limits, &|_| {})
    }

    /// Retries a statement until it succeeds, or until the retry time in `limits` runs out.
    pub async fn run(
        &mut self,
        sql: &str,
        relation: &str,
        wait: Duration,
        limits: LockLimits,
    ) -> Result<(), Error> {
        let mut retry = self.retry(limits);
        while !self.attempt(sql, relation, wait, &mut retry).await? {}
        Ok(())
    }

    /// Runs a statement on `relation` once, waiting up to `wait` for each lock. Returns false if it should be retried.
    pub async fn attempt(
        &mut self,
        sql: &str,
        relation: &str,
        wait: Duration,
        retry: &mut LockRetry<'_>,
    ) -> Result<bool, Error> {
        self.progress.note(relation);
        self.blocker = None;
        let timeout = format!("SET lock_timeout = {}", wait.as_millis());
        sqlx::raw_sql(tenants_own(timeout)).execute(&mut *self.session).await?;
        let (began, mut gave_way) = (Instant::now(), false);
        let (server, progress, pid) = (self.server, self.progress, self.pid);
        let blocked_max = self.gives_way.then_some(retry.limits.timeout);
        let result = {
            let statement = sqlx::raw_sql(tenants_own(sql.to_owned())).execute(&mut *self.session);
            tokio::pin!(statement);
            loop {
                if let Ok(result) = tokio::time::timeout(WATCH_EVERY, &mut statement).await {
                    break result;
                }
                progress.keep_alive();
                match blocker_of(server, pid).await? {
                    Some(blocker) => progress.note(&waiting(relation, Some(self.blocker.insert(blocker)))),
                    None => progress.note(relation),
                }
                // Await the cancel query inside this loop, so that a late cancellation cannot hit the next statement.
                if let Some(blocked_max) = blocked_max {
                    let query = sqlx::query(GIVE_WAY).bind(pid).bind(blocked_max.as_millis() as f64);
                    gave_way |= query.fetch_optional(server).await?.is_some();
                }
            }
        };
        progress.keep_alive();
        let (error, waiting_since) = match result.map_err(Error::from) {
            Ok(_) => return Ok(true),
            Err(error) if gave_way && error.code() == QUERY_CANCELED => {
                let why = "the statement was cancelled because it blocked the application";
                (Error::retry(LOCK_NOT_AVAILABLE, why), Instant::now())
            }
            Err(error) if error.code() == LOCK_NOT_AVAILABLE => {
                let blocker = self.blocker.as_deref().unwrap_or("another transaction");
                let why = format!("{blocker} blocked the statement");
                (Error::retry(LOCK_NOT_AVAILABLE, why), began)
            }
            Err(error) => (error, began),
        };
        progress.note(&waiting(relation, self.blocker.as_ref()));
        retry.wait_after(error, waiting_since).await.map(|()| false)
    }
}

fn waiting(relation: &str, blocker: Option<&String>) -> String {
    format!("{relation}: waiting for {}", blocker.map_or("a lock", String::as_str))
}

/// Describes the process that blocks process `pid`. If there are several, picks the one with the oldest transaction.
async fn blocker_of(server: &Server, pid: i32) -> Result<Option<String>, Error> {
    let query = format!(
        "SELECT {PROCESS} FROM pg_stat_activity own JOIN pg_stat_activity other \
            ON other.pid = ANY (CASE own.wait_event_type WHEN 'Lock' THEN pg_blocking_pids(own.pid) END) \
         WHERE own.pid = $1 ORDER BY other.xact_start LIMIT 1"
    );
    Ok(sqlx::query_scalar(ours(query)).bind(pid).fetch_optional(server).await?)
}
