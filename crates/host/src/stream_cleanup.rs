//! Removes the replication slots of change streams that cannot continue.

use std::time::Duration;

use reeve_database::Capability;
use reeve_database::Error;
use reeve_database::cdc::slots::{self, PREFIX};
use tokio::time::{Instant, sleep_until};

use crate::handle::Host;

/// Builds a query over the stream slots of the database `$2`, or of all databases if `$2` is NULL. On a standby, the
/// query skips slots that were copied from the primary, because the slot sync worker manages them. The column `synced`
/// does not exist before PostgreSQL 17, so it is read through `to_jsonb`.
macro_rules! of_slots {
    ($select:literal, $condition:literal) => {
        concat!(
            $select,
            " FROM pg_replication_slots s WHERE starts_with(slot_name, $1) AND database = coalesce($2, database) \
             AND NOT (pg_is_in_recovery() AND to_jsonb(s) @> '{\"synced\": true}') AND ",
            $condition
        )
    };
}
const END_SENDERS: &str =
    of_slots!("SELECT pg_terminate_backend(active_pid, 5000)", "active_pid IS NOT NULL");
/// Skips temporary slots, which are dropped when their WAL sender exits.
const DROP_SLOTS: &str = of_slots!("SELECT pg_drop_replication_slot(slot_name)", "NOT temporary");
/// After the primary drops a slot, a standby drops its temporary copy of that slot within about two seconds. See
/// `replication/standby/slot_sync.rs`.
const COPIES_DROPPED_AFTER: Duration = Duration::from_secs(3);

/// Drops the stream slots of one database, or of all databases. Each affected stream then sends a gap event and takes
/// a new snapshot.
pub async fn drop_slots(host: &Host, database: Option<&str>) -> Result<(), Error> {
    if host.tuning().logical_slots_on_disk().is_empty() {
        return Ok(());
    }
    let mut session = host.server().control("postgres").await?;
    for statement in [END_SENDERS, DROP_SLOTS] {
        let query = sqlx::query(statement).bind(PREFIX).bind(database);
        if query.execute(&mut session).await?.rows_affected() > 0 {
            note_dropped_slot(host);
        }
    }
    Ok(())
}

/// Drops one slot if it exists, and ends the session that uses it.
pub async fn drop_slot(host: &Host, name: &str) -> Result<(), Error> {
    if slots::remove(host.server(), name).await? {
        note_dropped_slot(host);
    }
    Ok(())
}

fn note_dropped_slot(host: &Host) {
    *host.streams().slot_dropped_at.lock() = Some(Instant::now());
}

/// Waits until the standbys have had time to drop their temporary copies of a dropped slot. The primary cannot see
/// those copies, so this waits a fixed time.
///
/// Call before dropping a database that may have had a slot. A standby exits if it replays `DROP DATABASE` while it
/// has such a copy.
pub async fn let_standbys_drop_copies(host: &Host) {
    let dropped_at = *host.streams().slot_dropped_at.lock();
    if let Some(at) = dropped_at
        && host.members().has_standbys()
        && host.server().capabilities().has(Capability::FailoverSlots)
    {
        sleep_until(at + COPIES_DROPPED_AFTER).await;
    }
}
