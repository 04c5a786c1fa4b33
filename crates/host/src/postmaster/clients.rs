//! Ends clients' sessions. `Mode::Closed` refuses only new logins, so a session that is already open could still write.

use std::time::Duration;

use reeve_database::Error;
use sqlx::PgConnection;
use tokio::time::Instant;
use tracing::debug;

use super::Postmaster;
use super::process_title::ProcessTitle;

const CLOSE_POLL: Duration = Duration::from_millis(2);

/// How long to wait for signalled sessions to exit. A short wait is enough, because a signalled session runs no
/// further statement even if it has not exited yet.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(300);

const POLL: Duration = Duration::from_millis(50);

/// Selects two kinds of process from `$1`: the sessions of any client except the agent, and backends that have not
/// logged in yet.
const CLIENTS: &str = "SELECT pid FROM unnest($1::int4[]) AS pid WHERE pid NOT IN ( \
    SELECT a.pid FROM pg_stat_activity a WHERE a.backend_type <> 'client backend' OR a.usename = 'ctl_agent')";

impl Postmaster {
    /// Ends all clients' sessions, and returns once they are gone.
    ///
    /// The caller must open `session` after the change to `Mode::Closed`. The postmaster reloads the HBA rules before
    /// it accepts that connection. So every backend with the earlier rules already exists, and this function finds
    /// them all.
    pub(crate) async fn end_client_sessions(&self, session: &mut PgConnection) -> Result<(), Error> {
        let (mut pids, mut is_first) = (self.processes()?, true);
        loop {
            let clients = sqlx::query_scalar(CLIENTS).bind(&pids);
            let clients: Vec<i32> = clients.fetch_all(&mut *session).await?;
            pids = self.processes()?;
            pids.retain(|pid| clients.contains(pid));
            if pids.is_empty() {
                return Ok(());
            }
            // Terminate nothing in the first round. A session of the agent looks like a client until it has logged in.
            if !std::mem::take(&mut is_first) {
                for pid in &pids {
                    if let Err(error) = self.terminate(*pid) {
                        debug!(pid, %error, "a session could not be signalled");
                    }
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Ends tenants' sessions and dumps by signal, which also works when PostgreSQL accepts no connection.
    pub(crate) async fn end_tenant_sessions(&self) {
        // A dump on a standby can block WAL replay, which would delay a failover.
        let must_end = |pid: &i32| ProcessTitle::of(*pid).is_some_and(|t| t.is_tenants() || t.is_dump());
        let mut sessions = self.children().unwrap_or_default();
        sessions.retain(must_end);
        for pid in &sessions {
            if let Err(error) = self.terminate(*pid) {
                debug!(pid, %error, "a session could not be signalled");
            }
        }
        let until = Instant::now() + CLOSE_TIMEOUT;
        while !sessions.is_empty() && Instant::now() < until {
            tokio::time::sleep(CLOSE_POLL).await;
            sessions.retain(must_end);
        }
    }
}
