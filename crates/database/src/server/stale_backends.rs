//! Terminates the backends that a killed agent left running.

use std::time::Duration;

use tokio::time::Instant;

use super::Server;
use crate::error::Error;
use crate::marks::EMERGENCY_SESSION;

const TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(20);

/// Terminates all admin and migration sessions except the current session. Terminating a session twice is harmless.
/// Sessions that a person opened with `reeve-agent psql` are spared; their `application_name` begins with `$1`.
const END: &str = "SELECT count(*) FROM (
    SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE pid <> pg_backend_pid()
        AND (usename = session_user AND NOT starts_with(application_name, $1) OR usename ~ '^t_[0-9a-f]{12}_mig$')
) AS ended";

impl Server {
    /// Terminates the sessions of the agent's previous run and waits until they are gone, so that they cannot change
    /// anything while a step runs.
    pub async fn end_former_sessions(&self) -> Result<(), Error> {
        let mut session = self.control("postgres").await?;
        let until = Instant::now() + TIMEOUT;
        loop {
            let end = sqlx::query_scalar(END).bind(EMERGENCY_SESSION);
            let left: i64 = end.fetch_one(&mut session).await?;
            if left == 0 {
                return Ok(());
            }
            if Instant::now() >= until {
                return Err(Error::retry(
                    "SESSIONS",
                    format!("{left} sessions from the agent's previous run do not terminate"),
                ));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
