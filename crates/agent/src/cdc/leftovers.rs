//! Removes the slots of streams that cannot continue, and what they left in a database that is replaced or recovered.

use reeve_domain::TenantId;

use super::continuity::PREFIX;
use super::objects;
use crate::postgres::{Error, Instance};

/// `$2`: the database, or NULL for all.
const END_SENDERS: &str = "SELECT pg_terminate_backend(active_pid, 5000) FROM pg_replication_slots \
    WHERE starts_with(slot_name, $1) AND database = coalesce($2, database) AND active_pid IS NOT NULL";
const DROP_SLOTS: &str = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
    WHERE starts_with(slot_name, $1) AND database = coalesce($2, database)";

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
        query.execute(&mut session).await?;
    }
    Ok(())
}

/// A database that comes back can have the publications of a stream that is gone. They are no finding of the isolation
/// check until the streams' next sweep, which removes them.
pub(crate) fn expect_in(host: &Instance, database: &str) {
    if let Some(registered) = host.streams().registered.lock().as_mut() {
        registered.insert(database.to_owned(), database.to_owned());
    }
}
