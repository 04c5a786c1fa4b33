//! Removes the slots of streams that cannot continue, and what they left in a database that is replaced or recovered.

use std::time::Duration;

use reeve_domain::TenantId;
use reeve_domain::cdc::readiness::FAILOVER_SLOTS_SINCE;
use tokio::time::{Instant, sleep_until};

use super::continuity::PREFIX;
use super::objects;
use crate::postgres::{Error, Instance};

/// `$2`: the database, or NULL for all. A standby's copies are left to the slot sync worker. PostgreSQL 17 added `synced`.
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
const END_SENDERS: &str = of_slots!(
    "SELECT pg_terminate_backend(active_pid, 5000)",
    "active_pid IS NOT NULL"
);
/// A temporary slot ends with its sender.
const DROP_SLOTS: &str = of_slots!("SELECT pg_drop_replication_slot(slot_name)", "NOT temporary");
/// A standby drops its temporary copy of a dropped slot within about two seconds; see `replication/slot_sync.rs`.
const COPIES_DROPPED_AFTER: Duration = Duration::from_secs(3);

/// A stream that still exists installs its objects again. Those of any other would be an isolation finding.
pub(crate) async fn remove(host: &Instance, tenant: &TenantId) -> Result<(), Error> {
    drop_slots(host, Some(tenant.as_str())).await?;
    if objects::installed(host).await?.contains(tenant) {
        objects::uninstall(host, tenant).await?;
    }
    Ok(())
}

/// Of one database, or of all. Their streams go on with a gap event and a new snapshot.
pub(crate) async fn drop_slots(host: &Instance, database: Option<&str>) -> Result<(), Error> {
    if host.logical_slots_on_disk().is_empty() {
        return Ok(());
    }
    let mut session = host.control("postgres").await?;
    for statement in [END_SENDERS, DROP_SLOTS] {
        let query = sqlx::query(statement).bind(PREFIX).bind(database);
        if query.execute(&mut session).await?.rows_affected() > 0 {
            note_dropped_slot(host);
        }
    }
    Ok(())
}

/// Call after dropping a stream's slot.
pub(super) fn note_dropped_slot(host: &Instance) {
    *host.streams().slot_dropped_at.lock() = Some(Instant::now());
}

/// Call before dropping a database that may have had a slot. A standby that replays the drop while it has a temporary
/// copy of that slot exits, and the agent has to start it again. The primary cannot see such copies.
pub(crate) async fn let_standbys_drop_copies(host: &Instance) {
    let dropped_at = *host.streams().slot_dropped_at.lock();
    if let Some(at) = dropped_at
        && host.has_standbys()
        && host.data_version() >= FAILOVER_SLOTS_SINCE
    {
        sleep_until(at + COPIES_DROPPED_AFTER).await;
    }
}

/// A database that comes back can have the publications of a stream that is gone. They are no finding of the isolation
/// check until the streams' next sweep, which removes them.
pub(crate) fn expect_in(host: &Instance, database: &str) {
    if let Some(registered) = host.streams().registered.lock().as_mut() {
        registered.insert(database.to_owned(), database.to_owned());
    }
}
