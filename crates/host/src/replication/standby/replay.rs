//! Checks that a standby replays its WAL.
//!
//! An operator may pause or delay replay on purpose. While the standby follows a primary, the agent leaves the pause
//! or delay in place, and only stops the standby from serving reads. But an election cannot finish, and a standby
//! cannot rejoin its group, until the replay is complete. In those two cases the agent removes anything that blocks
//! the replay.

use std::time::Duration;

use reeve_database::Error;
use sqlx::PgConnection;
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::replication::member::Member;

const PERIOD: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long replay may stay at one position. A single record, such as that of DROP DATABASE, can take a while.
const STANDSTILL_MAX: Duration = Duration::from_secs(30);
/// How long a brief interruption is tolerated, such as a reload, a debugger or a short query.
const PASSING: Duration = Duration::from_secs(5);

const CHECK: &str = "replay";

const STATE: &str = "SELECT (pg_last_wal_replay_lsn() - '0/0')::int8, pg_is_wal_replay_paused(), \
    current_setting('recovery_min_apply_delay') <> '0', s.pid, \
    coalesce(s.wait_event IN ('RecoveryWalStream', 'RecoveryRetrieveRetryInterval'), false), \
    coalesce(s.wait_event_type IN ('Lock', 'BufferPin') OR s.wait_event LIKE 'RecoveryConflict%', false) \
    FROM (SELECT) AS one LEFT JOIN pg_stat_get_activity(NULL) s ON s.backend_type = 'startup'";
const END_TRANSACTIONS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL) \
    WHERE backend_type = 'client backend' AND xact_start IS NOT NULL AND pid <> pg_backend_pid()";
const RELOAD: &str = "SELECT pg_reload_conf()";

/// What the startup process is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplayState {
    Working,
    WaitingForWal,
    WaitingForQuery,
    Paused,
    Delayed,
    Suspended,
}

/// Watches one standby's replay. Dropping the check clears the fault and the error that it has reported.
pub(super) struct ReplayCheck<'a> {
    member: &'a Member,
    checked: Instant,
    progress: Progress,
    /// The last time that `primary_conninfo` had the value that the agent wrote.
    configured: Instant,
}

struct Progress {
    replayed: i64,
    /// When replay last advanced, or had nothing to do.
    advanced: Instant,
    /// When replay last advanced, had nothing to do, or waited for a query.
    explained: Instant,
}

impl Progress {
    /// Returns `state` if it has blocked replay for long enough to count as an obstacle.
    fn obstacle(&mut self, replayed: i64, state: ReplayState, now: Instant) -> Option<ReplayState> {
        if std::mem::replace(&mut self.replayed, replayed) != replayed || state == ReplayState::WaitingForWal
        {
            (self.advanced, self.explained) = (now, now);
        } else if state == ReplayState::WaitingForQuery {
            self.explained = now;
        }
        let counts = match state {
            ReplayState::Paused | ReplayState::Delayed => true,
            ReplayState::Suspended | ReplayState::WaitingForQuery => now - self.advanced >= PASSING,
            ReplayState::Working => now - self.explained >= STANDSTILL_MAX,
            ReplayState::WaitingForWal => false,
        };
        counts.then_some(state)
    }
}

impl<'a> ReplayCheck<'a> {
    pub(super) fn new(member: &'a Member) -> ReplayCheck<'a> {
        let now = Instant::now();
        ReplayCheck {
            member,
            checked: now,
            progress: Progress { replayed: 0, advanced: now, explained: now },
            configured: now,
        }
    }

    /// Call after each probe. `is_configured` means that PostgreSQL uses the `primary_conninfo` that the agent wrote.
    pub(super) async fn run(&mut self, session: &mut PgConnection, follows: bool, is_configured: bool) {
        let since_last = self.checked.elapsed();
        // After a long gap between checks, the server may have been down. Give it time to reload.
        if is_configured || since_last > PASSING {
            self.configured = Instant::now();
        }
        if since_last >= PERIOD {
            self.checked = Instant::now();
            // Ignore a timeout. If the server does not answer, the next probe reports that.
            if let Ok(checked) = timeout(TIMEOUT, self.check(session, follows)).await {
                self.member.note(CHECK, checked);
            }
        }
    }

    async fn check(&mut self, session: &mut PgConnection, follows: bool) -> Result<(), Error> {
        if self.configured.elapsed() >= PASSING {
            warn!("another file overrides primary_conninfo; resetting it");
            self.configured = Instant::now();
            execute(session, &["ALTER SYSTEM RESET primary_conninfo", RELOAD]).await?;
        }
        let row: (i64, bool, bool, Option<i32>, bool, bool) =
            sqlx::query_as(STATE).fetch_one(&mut *session).await?;
        let (replayed, is_paused, is_delayed, pid, waits_for_wal, waits_for_query) = row;
        let states = [
            (pid.is_some_and(is_suspended), ReplayState::Suspended),
            (is_paused, ReplayState::Paused),
            (is_delayed, ReplayState::Delayed),
            (waits_for_wal, ReplayState::WaitingForWal),
            (waits_for_query, ReplayState::WaitingForQuery),
        ];
        let state = states.into_iter().find(|(holds, _)| *holds);
        let state = state.map_or(ReplayState::Working, |(_, state)| state);
        let obstacle = self.progress.obstacle(replayed, state, Instant::now());
        self.member.set_fault(CHECK, obstacle.and_then(fault).map(str::to_owned));
        let repair: &[&'static str] = match obstacle {
            Some(ReplayState::Suspended) => return self.member.host.postmaster().kill().await,
            Some(ReplayState::WaitingForQuery) if follows => {
                let why = "its replay waits for a query, as max_standby_streaming_delay allows";
                return Err(Error::retry("REPLAY", why));
            }
            Some(ReplayState::WaitingForQuery) => &[END_TRANSACTIONS],
            Some(ReplayState::Paused) if !follows => &["SELECT pg_wal_replay_resume()"],
            Some(ReplayState::Delayed) if !follows => {
                &["ALTER SYSTEM RESET recovery_min_apply_delay", RELOAD]
            }
            _ => return Ok(()),
        };
        warn!(?state, "a change of primary waits for this standby's replay; unblocking the replay");
        execute(session, repair).await
    }
}

impl Drop for ReplayCheck<'_> {
    fn drop(&mut self) {
        self.member.set_fault(CHECK, None);
        self.member.note(CHECK, Ok(()));
    }
}

fn fault(obstacle: ReplayState) -> Option<&'static str> {
    match obstacle {
        ReplayState::Paused => Some("its replay is paused; run SELECT pg_wal_replay_resume() on it"),
        ReplayState::Delayed => {
            Some("recovery_min_apply_delay delays its replay; reset the setting with ALTER SYSTEM RESET")
        }
        ReplayState::Suspended => Some("its startup process is suspended, so the agent restarts PostgreSQL"),
        ReplayState::Working => {
            Some("its replay has not advanced for 30 s; check its disk and PostgreSQL's log")
        }
        ReplayState::WaitingForWal | ReplayState::WaitingForQuery => None,
    }
}

async fn execute(session: &mut PgConnection, statements: &[&'static str]) -> Result<(), Error> {
    for statement in statements {
        sqlx::query(*statement).execute(&mut *session).await?;
    }
    Ok(())
}

fn is_suspended(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(')').is_some_and(|(_, rest)| rest.starts_with(" T"))
}

#[cfg(test)]
mod tests {
    use super::ReplayState::{Delayed, Paused, Suspended, WaitingForQuery, WaitingForWal, Working};
    use super::*;

    #[test]
    fn only_a_replay_that_stands_still_without_a_reason_is_a_fault() {
        let start = Instant::now();
        let mut progress = Progress { replayed: 0, advanced: start, explained: start };
        // The time in seconds, the position, the state, whether it is an obstacle, and whether it is a fault.
        for (second, replayed, state, counts, is_fault) in [
            (100, 1, Working, false, false),
            (900, 1, WaitingForWal, false, false),
            (901, 1, Working, false, false),
            (902, 1, WaitingForQuery, false, false),
            (990, 1, WaitingForQuery, true, false),
            (991, 1, Working, false, false),
            (1020, 1, Working, true, true),
            (1021, 2, Suspended, false, false),
            (1026, 2, Suspended, true, true),
            (1027, 3, Paused, true, true),
            (1028, 4, Delayed, true, true),
        ] {
            let obstacle = progress.obstacle(replayed, state, start + Duration::from_secs(second));
            let found = (obstacle.is_some(), obstacle.and_then(fault).is_some());
            assert_eq!(found, (counts, is_fault), "at {second} s");
        }
    }
}
