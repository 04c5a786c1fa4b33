//! Terminates sessions that are no longer allowed.
//!
//! This module waits for or terminates only the backends that existed when the HBA rules changed. A wait for all
//! connecting backends might never finish, because a tenant can keep opening slow connections.

use std::time::Duration;

use reeve_database::Error;
use reeve_database::identifiers::Ident;
use tokio::time::Instant;

use crate::handle::Host;

/// The interval between checks for sessions.
pub const POLL_INTERVAL: Duration = Duration::from_millis(40);
const POLLS_MAX: u32 = 75;

/// Tracks a loop that terminates sessions. In each round, the caller terminates the sessions that it finds.
#[derive(Default)]
pub struct TerminationProgress {
    ended: u64,
    empty_rounds: u32,
    rounds: u32,
}

impl TerminationProgress {
    /// Records a round. Once two rounds in a row have found no session, returns the total number of terminated
    /// sessions. The second round is needed to catch a session that was still connecting during the first.
    pub async fn record(&mut self, whose: &str, found: u64) -> Result<Option<u64>, Error> {
        self.ended += found;
        self.rounds += 1;
        self.empty_rounds = if found == 0 { self.empty_rounds + 1 } else { 0 };
        if self.empty_rounds == 2 {
            return Ok(Some(self.ended));
        }
        if self.rounds == POLLS_MAX {
            return Err(Error::retry("SESSIONS", format!("sessions {whose} do not terminate")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        Ok(None)
    }
}

/// The processes in `$1` that have not logged in yet.
const CONNECTING: &str = "SELECT pid FROM unnest($1::int4[]) AS pid WHERE pid NOT IN ( \
    SELECT a.pid FROM pg_stat_activity a WHERE a.usesysid IS NOT NULL OR a.backend_type <> 'client backend')";
/// `authentication_timeout` gives a client ten seconds for its startup packet, and ten more for its password.
const CONNECTING_MAX: Duration = Duration::from_secs(21);

/// Waits until every backend that is currently connecting has logged in or exited. Such a backend is authenticated
/// with the HBA rules that were in force when it connected, even if the rules have changed since.
///
/// If a backend belongs to one of `logins` and is still connecting after `CONNECTING_MAX`, it is terminated. A login
/// takes that long only if the client stalls on purpose, with `post_auth_delay`.
pub async fn wait_for_connecting_backends(host: &Host, logins: &[Ident]) -> Result<(), Error> {
    let until = Instant::now() + CONNECTING_MAX;
    let mut pending = host.postmaster().processes()?;
    loop {
        let connecting: Vec<i32> =
            sqlx::query_scalar(CONNECTING).bind(&pending).fetch_all(host.server()).await?;
        let living = host.postmaster().processes()?;
        pending = connecting.into_iter().filter(|pid| living.contains(pid)).collect();
        if pending.is_empty() {
            return Ok(());
        }
        if Instant::now() >= until {
            return end_those(host, logins, pending).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Ends all sessions of these logins. This includes sessions that are still connecting, which no catalog shows yet.
pub async fn end_all_of(host: &Host, logins: &[Ident]) -> Result<(), Error> {
    end_those(host, logins, host.postmaster().processes()?).await
}

/// Terminates the processes in `those` that belong to `logins`, and waits until they are gone.
async fn end_those(host: &Host, logins: &[Ident], mut those: Vec<i32>) -> Result<(), Error> {
    for _ in 0..POLLS_MAX {
        let living = host.postmaster().processes_of(logins)?;
        those.retain(|pid| living.contains(pid));
        if those.is_empty() {
            return Ok(());
        }
        sqlx::query("SELECT pg_terminate_backend(pid) FROM unnest($1::int4[]) AS pid")
            .bind(&those)
            .execute(host.server())
            .await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(Error::retry(
        "SESSIONS",
        format!("{} sessions that are still connecting do not terminate", those.len()),
    ))
}
