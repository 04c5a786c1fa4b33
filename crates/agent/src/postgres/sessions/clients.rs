//! Ends the sessions that could still write after the instance was closed.

use std::time::Duration;

use sqlx::PgConnection;
use tracing::debug;

use super::terminate;
use crate::postgres::{Error, Instance};

const POLL: Duration = Duration::from_millis(50);

/// Those of the processes `$1` that are clients other than the agent, or have not logged in yet.
const CLIENTS: &str = "SELECT pid FROM unnest($1::int4[]) AS pid WHERE pid NOT IN ( \
    SELECT a.pid FROM pg_stat_activity a WHERE a.backend_type <> 'client backend' OR a.usename = 'ctl_agent')";

impl Instance {
    /// Returns once they are gone. Open `session` after closing the instance: every process that was started with the
    /// earlier HBA rules is then older than it.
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
            // The agent's own new sessions get a moment to log in.
            if !std::mem::take(&mut is_first) {
                for pid in &pids {
                    if let Err(error) = terminate::end(*pid) {
                        debug!(pid, %error, "a session could not be signalled");
                    }
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }
}
