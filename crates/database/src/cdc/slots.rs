//! Names, lists and drops the logical replication slots of streams.

use std::time::Duration;

use reeve_proto::v1::StreamOrder;
use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::server::Server;
use crate::server::capabilities::Capability;

/// How the names of streams' slots begin.
pub const PREFIX: &str = "reeve_cdc_";
/// The most streams that run on one server. PostgreSQL has more slots and WAL senders, for standbys and backups.
pub const STREAMS_MAX: usize = 100;

const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const RELEASE_POLL: Duration = Duration::from_millis(20);
const IN_USE: &str = "55006";

const LIST: &str = "SELECT slot_name::text, database::text, coalesce(confirmed_flush_lsn - '0/0', 0)::bigint \
    FROM pg_replication_slots WHERE slot_type = 'logical' AND slot_name ~ '^reeve_cdc_[0-9a-z]{12}_[0-9]+$'";

/// A stream's slot on this server.
pub struct Slot {
    pub name: String,
    pub database: String,
    /// It sends the transactions that commit at or after this LSN.
    pub confirmed: u64,
}

/// Each generation has a slot of its own. The name is safe in SQL, whatever the ID.
pub fn name(order: &StreamOrder) -> String {
    let id = order.stream_id.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    format!("reeve_{id}_{}", order.generation)
}

/// The slots of all streams on the server.
pub async fn list(server: &Server) -> Result<Vec<Slot>, Error> {
    let rows: Vec<(String, String, i64)> = sqlx::query_as(LIST).fetch_all(server).await?;
    let slot = |(name, database, confirmed): (String, String, i64)| Slot {
        name,
        database,
        confirmed: confirmed.unsigned_abs(),
    };
    Ok(rows.into_iter().map(slot).collect())
}

/// Drops a slot if it exists, and ends the session that uses it. Returns whether it existed.
pub async fn remove(server: &Server, name: &str) -> Result<bool, Error> {
    server
        .capabilities()
        .require(Capability::Replication, "dropping a slot")?;
    let drop = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1";
    let until = Instant::now() + RELEASE_TIMEOUT;
    loop {
        release(server, name).await?;
        let dropped = sqlx::query(drop).bind(name).execute(server).await;
        match dropped.map_err(Error::from) {
            Err(error) if error.code() == IN_USE && Instant::now() < until => sleep(RELEASE_POLL).await,
            dropped => return Ok(dropped?.rows_affected() > 0),
        }
    }
}

/// Ends the session that uses a slot, and waits until it is gone.
pub async fn release(server: &Server, name: &str) -> Result<(), Error> {
    let end = "SELECT pg_terminate_backend(active_pid, 2000) FROM pg_replication_slots WHERE slot_name = $1";
    sqlx::query(end).bind(name).execute(server).await?;
    Ok(())
}

/// The end of the WAL that this primary has flushed.
pub async fn flushed_lsn(server: &Server) -> Result<u64, Error> {
    let query = sqlx::query_scalar("SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint");
    let lsn: i64 = query.fetch_one(server).await?;
    Ok(lsn.unsigned_abs())
}
