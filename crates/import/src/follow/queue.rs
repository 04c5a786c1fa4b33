//! Queues the imports of one source server, so that each running import has the WAL senders and slots that it needs.
//!
//! The queue consists of advisory locks on the source. Each import takes its locks in its own database, and reads the
//! others' locks in `pg_locks`, which covers the whole server. So imports on different machines share the queue, and
//! a killed import leaves it at once.

use std::time::Duration;

use sqlx::{Connection, PgConnection};
use tokio::time::sleep;

use super::FollowError;
use super::copy::Run;
use super::needs::SLOTS;
use super::source::refused;

/// Imports leave this many WAL senders and slots free, which is what `pg_basebackup` needs to build a standby.
const RESERVED: i64 = 2;
const POLL_EVERY: Duration = Duration::from_millis(500);

/// A waiting import holds the lock (`WAITING`, its ticket). A running import holds (`RUNNING`, 0). The keys spell
/// "reeq" and "reer" in ASCII.
const WAITING: i32 = 1_919_247_729;
pub(super) const RUNNING: i32 = 1_919_247_730;
const LOCK: &str = "SELECT pg_advisory_lock_shared($1, $2)";
const UNLOCK: &str = "SELECT pg_advisory_unlock_shared($1, $2)";
const NEXT_TICKET: &str = "SELECT coalesce(max(objid::bigint), 0)::integer + 1 FROM pg_locks \
    WHERE locktype = 'advisory' AND objsubid = 2 AND classid::bigint = $1";
/// Counts the running imports, and those that wait ahead of the ticket `$3`. An import that has just begun to run still
/// holds its ticket, and counts only as running.
const IMPORTS: &str = "SELECT count(*) FILTER (WHERE runs), count(*) FILTER (WHERE is_ahead AND NOT runs) \
    FROM (SELECT bool_or(classid::bigint = $1) AS runs, \
            bool_or(classid::bigint = $2 AND (objid::bigint, pid) < ($3, pg_backend_pid())) AS is_ahead \
        FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 2 GROUP BY pid) AS imports";
/// The columns match the fields of [`Free`].
const FREE: &str = "SELECT current_setting('max_wal_senders')::bigint \
            - (SELECT count(*) FROM pg_stat_replication WHERE application_name <> 'reeve-import'), \
        current_setting('max_replication_slots')::bigint \
            - count(*) FILTER (WHERE NOT (temporary AND starts_with(slot_name, 'reeve_move_'))), \
        count(*) FILTER (WHERE NOT active) \
    FROM pg_replication_slots";

/// What the server would have free if no import were running.
#[derive(Clone, Copy)]
pub(super) struct Free {
    pub(super) senders: i64,
    pub(super) slots: i64,
    /// The slots whose standby or subscriber is disconnected. Each needs a WAL sender when it returns.
    inactive_slots: i64,
}

impl Free {
    pub(super) async fn read(session: &mut PgConnection) -> Result<Free, FollowError> {
        let (senders, slots, inactive_slots) =
            sqlx::query_as(FREE).fetch_one(session).await.map_err(refused)?;
        Ok(Free { senders, slots, inactive_slots })
    }

    /// How many imports may run at once. One import may use the reserve, because it could otherwise never run.
    pub(super) fn imports(self) -> i64 {
        let spare = self.slots.min(self.senders - self.inactive_slots) - RESERVED;
        (spare / SLOTS).max(1)
    }
}

/// Waits until this import may use WAL senders. It keeps that right until its first session ends.
pub(super) async fn wait(run: &Run<'_>) -> Result<(), FollowError> {
    let mut session = run.foreign.session.lock().await;
    let ticket = sqlx::query_scalar(NEXT_TICKET).bind(WAITING);
    let ticket: i32 = ticket.fetch_one(&mut *session).await.map_err(refused)?;
    execute(&mut session, LOCK, WAITING, ticket).await?;
    let mut shown = None;
    while let Some(before) = enter(&mut session, ticket).await? {
        if shown.replace(before) != Some(before) {
            run.caller.progress(&format!("queued for the server's WAL senders; imports ahead: {before}"));
        }
        run.closer.session.lock().await.ping().await.map_err(refused)?;
        sleep(POLL_EVERY).await;
    }
    execute(&mut session, UNLOCK, WAITING, ticket).await
}

/// Starts running if the server has capacity for this import and for all imports with an earlier ticket. Otherwise
/// returns the number of imports that run or have an earlier ticket.
pub(super) async fn enter(session: &mut PgConnection, ticket: i32) -> Result<Option<i64>, FollowError> {
    let capacity = Free::read(session).await?.imports();
    let (running, ahead) = count(session, ticket).await?;
    if running + ahead < capacity {
        // Count again with the lock held. If two imports enter at once, at least one of them then sees the other.
        execute(session, LOCK, RUNNING, 0).await?;
        if count(session, ticket).await?.0 <= capacity {
            return Ok(None);
        }
        leave(session).await?;
    }
    Ok(Some(running + ahead))
}

pub(super) async fn leave(session: &mut PgConnection) -> Result<(), FollowError> {
    execute(session, UNLOCK, RUNNING, 0).await
}

async fn count(session: &mut PgConnection, ticket: i32) -> Result<(i64, i64), FollowError> {
    let query = sqlx::query_as(IMPORTS).bind(RUNNING).bind(WAITING).bind(ticket);
    query.fetch_one(session).await.map_err(refused)
}

async fn execute(
    session: &mut PgConnection,
    sql: &'static str,
    key: i32,
    value: i32,
) -> Result<(), FollowError> {
    sqlx::query(sql).bind(key).bind(value).execute(session).await.map(drop).map_err(refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imports_leave_senders_and_slots_for_standbys() {
        for (senders, slots, inactive_slots, imports) in
            [(10, 10, 0, 4), (8, 8, 0, 3), (10, 7, 3, 2), (7, 10, 2, 1), (40, 6, 0, 2), (2, 10, 0, 1)]
        {
            assert_eq!(Free { senders, slots, inactive_slots }.imports(), imports, "{senders} {slots}");
        }
    }
}
