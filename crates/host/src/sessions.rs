//! Terminates sessions that are no longer allowed.
//!
//! A tenant may come in as often as it likes, and take its time each time: only those are waited for, or ended, who were
//! there when the rules had changed.

use std::time::Duration;

use reeve_database::Error;
use reeve_database::identifiers::Ident;
use tokio::time::Instant;

use crate::handle::Host;

/// Between two looks.
pub const POLL_INTERVAL: Duration = Duration::from_millis(40);
const POLLS_MAX: u32 = 75;

/// Looks at sessions, each of which ends those that it finds.
#[derive(Default)]
pub struct TerminationProgress {
    ended: u64,
    clear: u32,
    made: u32,
}

impl TerminationProgress {
    /// Takes one down: how many were ended in all, once two looks in a row found none. One that was just coming in is
    /// seen by the second.
    pub async fn made(&mut self, whose: &str, found: u64) -> Result<Option<u64>, Error> {
        self.ended += found;
        self.made += 1;
        self.clear = if found == 0 { self.clear + 1 } else { 0 };
        if self.clear == 2 {
            return Ok(Some(self.ended));
        }
        if self.made == POLLS_MAX {
            return Err(Error::retry(
                "SESSIONS",
                format!("sessions {whose} do not terminate"),
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        Ok(None)
    }
}

/// Of some processes those that are nobody's session so far. `$1`: the processes.
const CONNECTING: &str = "SELECT pid FROM unnest($1::int4[]) AS pid WHERE pid NOT IN ( \
    SELECT a.pid FROM pg_stat_activity a WHERE a.usesysid IS NOT NULL OR a.backend_type <> 'client backend')";
/// PostgreSQL gives everybody ten seconds to say who it is, and ten more for the password (`authentication_timeout`).
const CONNECTING_MAX: Duration = Duration::from_secs(21);

/// Waits until everybody who is at the door now is in, where sessions can be seen, or gone: each is judged by the rules that
/// were in force when it came. Who has shown the password of one of these logins by then waits on purpose
/// (`post_auth_delay`), and is ended.
pub async fn nobody_is_at_the_door(host: &Host, logins: &[Ident]) -> Result<(), Error> {
    let until = Instant::now() + CONNECTING_MAX;
    let mut there = host.postmaster().processes()?;
    loop {
        let nameless: Vec<i32> = sqlx::query_scalar(CONNECTING)
            .bind(&there)
            .fetch_all(host.server())
            .await?;
        let living = host.postmaster().processes()?;
        there = nameless.into_iter().filter(|pid| living.contains(pid)).collect();
        if there.is_empty() {
            return Ok(());
        }
        if Instant::now() >= until {
            return end_those(host, logins, there).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Ends all that are inside with one of these logins now, or coming in: also where no catalog shows them yet.
pub async fn end_all_of(host: &Host, logins: &[Ident]) -> Result<(), Error> {
    end_those(host, logins, host.postmaster().processes()?).await
}

/// Ends those of these processes that are of the logins, and waits until they are gone.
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
        format!(
            "{} sessions that are still connecting do not terminate",
            those.len()
        ),
    ))
}
