//! Runs one maintenance statement, and cancels it when the application waits for its lock.

use std::time::Duration;

use sqlx::PgConnection;
use tokio::time::Instant;

use crate::error::Error;
use crate::identifiers::tenants_own;
use crate::progress::Progress;
use crate::schema::lock_retry::LockRetry;
use crate::server::Server;

const WATCH_EVERY: Duration = Duration::from_millis(100);
const LOCK_NOT_AVAILABLE: &str = "55P03";
const QUERY_CANCELED: &str = "57014";

/// Cancels the statement of process `$1` if a client has waited `$2` milliseconds for it. Autovacuum can wait.
const GIVE_WAY: &str = "SELECT pg_cancel_backend(own.pid) FROM pg_stat_activity own \
    WHERE own.pid = $1 AND own.application_name = 'reeve-migrate' AND EXISTS (SELECT FROM pg_stat_activity other \
        WHERE CASE WHEN other.datid = own.datid AND other.backend_type = 'client backend' AND other.wait_event_type = 'Lock' \
            THEN own.pid = ANY (pg_blocking_pids(other.pid)) AND EXISTS (SELECT FROM pg_locks l WHERE l.pid = other.pid \
                AND l.waitstart < clock_timestamp() - $2 * interval '1 millisecond') END)";

/// A session of the migration role.
pub(super) struct Statements<'a> {
    pub server: &'a Server,
    pub progress: &'a Progress,
    pub session: &'a mut PgConnection,
    pub pid: i32,
    /// False if the user has accepted that the application is blocked.
    pub gives_way: bool,
}

impl Statements<'_> {
    /// Tries a statement about `relation`, which may `wait` for each lock. False: it is time to try again.
    pub async fn attempt(
        &mut self,
        sql: &str,
        relation: &str,
        wait: Duration,
        retry: &mut LockRetry<'_>,
    ) -> Result<bool, Error> {
        self.progress.note(relation);
        let timeout = format!("SET lock_timeout = {}", wait.as_millis());
        sqlx::raw_sql(tenants_own(timeout))
            .execute(&mut *self.session)
            .await?;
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
                // Awaited here, so that a late cancellation cannot hit the next statement.
                if let Some(blocked_max) = blocked_max {
                    let query = sqlx::query(GIVE_WAY)
                        .bind(pid)
                        .bind(blocked_max.as_millis() as f64);
                    gave_way |= query.fetch_optional(server).await?.is_some();
                }
            }
        };
        progress.keep_alive();
        let (error, waiting_since) = match result.map_err(Error::from) {
            Ok(_) => return Ok(true),
            Err(error) if gave_way && error.code() == QUERY_CANCELED => {
                let why = "the application needed its lock";
                (Error::retry(LOCK_NOT_AVAILABLE, why), Instant::now())
            }
            Err(error) if error.code() == LOCK_NOT_AVAILABLE => {
                let why = "another transaction was in the way";
                (Error::retry(LOCK_NOT_AVAILABLE, why), began)
            }
            Err(error) => (error, began),
        };
        progress.note(&format!("{relation}: waiting for a lock"));
        retry.wait_after(error, waiting_since).await.map(|()| false)
    }
}
