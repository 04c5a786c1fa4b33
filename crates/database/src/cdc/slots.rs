//! Names, lists and drops the logical replication slots of streams.

use std::time::Duration;

use reeve_proto::v1::StreamOrder;
use tokio::time::{Instant, sleep};

use super::RESEND_SUFFIX;
use crate::error::Error;
use crate::server::Server;
use crate::server::capabilities::Capability;

/// The prefix of every stream's slot name.
pub const PREFIX: &str = "reeve_cdc_";
/// The maximum number of streams on one server. PostgreSQL is configured with more slots and WAL senders than this,
/// because standbys and backups need some too.
pub const STREAMS_MAX: usize = 100;

const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const RELEASE_POLL: Duration = Duration::from_millis(20);
const IN_USE: &str = "55006";

/// The maximum amount of WAL that a stream's slot may retain. If the agent runs the server, PostgreSQL enforces the
/// same limit.
const WAL_BYTES_MAX: i64 = 4 << 30;

/// Selects only the slots in Reeve's databases. A slot in any other database belongs to another program or cluster,
/// whatever its name.
const OURS: &str = "FROM pg_replication_slots WHERE datoid IN {our_databases} AND";
const OF_STREAMS: &str = "slot_name ~ '^reeve_cdc_[0-9a-z]{12}_[0-9]+$'";

/// A stream's slot on this server.
pub struct Slot {
    pub name: String,
    pub database: String,
    /// Decoding from this slot starts with the transactions that commit at or after this LSN.
    pub confirmed: u64,
}

/// The name of a stream's slot. Each generation of a stream has its own slot. Special characters in the stream's ID
/// are replaced, so the name is safe to use in SQL.
pub fn name(order: &StreamOrder) -> String {
    let id = order.stream_id.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    format!("reeve_{id}_{}", order.generation)
}

/// The slots of all streams on the server.
pub async fn list(server: &Server) -> Result<Vec<Slot>, Error> {
    let list = server.fill(&format!(
        "SELECT slot_name::text, database::text, coalesce(confirmed_flush_lsn - '0/0', 0)::bigint {OURS} {OF_STREAMS}"
    ));
    let rows: Vec<(String, String, i64)> = sqlx::query_as(list).fetch_all(server).await?;
    let slot = |(name, database, confirmed): (String, String, i64)| Slot {
        name,
        database,
        confirmed: confirmed.unsigned_abs(),
    };
    Ok(rows.into_iter().map(slot).collect())
}

/// The names of the streams' slots that retain more WAL than the limit allows.
pub async fn too_far_behind(server: &Server) -> Result<Vec<String>, Error> {
    let query =
        format!("SELECT slot_name::text {OURS} {OF_STREAMS} AND pg_current_wal_lsn() - restart_lsn > $1");
    let query = sqlx::query_scalar(server.fill(&query)).bind(WAL_BYTES_MAX);
    Ok(query.fetch_all(server).await?)
}

/// Fails if the server's settings do not allow a new stream. This check is for servers whose settings the agent cannot
/// change.
pub async fn check_server(server: &Server) -> Result<(), Error> {
    let query = "SELECT current_setting('wal_level') = 'logical', \
        current_setting('max_replication_slots')::integer - (SELECT count(*) FROM pg_replication_slots), \
        current_setting('max_wal_senders')::integer - (SELECT count(*) FROM pg_stat_replication)";
    let why = match sqlx::query_as::<_, (bool, i64, i64)>(query).fetch_one(server).await? {
        (false, ..) => {
            "the server does not allow logical decoding; set wal_level = logical and restart it (on RDS and Aurora: \
             rds.logical_replication = 1; on Cloud SQL: cloudsql.logical_decoding = on)"
        }
        (_, ..2, _) => {
            "the server has fewer than two free replication slots, one for the stream and one to send tables again; \
             raise max_replication_slots"
        }
        (_, _, ..2) => {
            "the server has fewer than two free WAL senders, one for the stream and one to send tables again; raise \
             max_wal_senders"
        }
        _ => {
            return server.capabilities().require(Capability::Replication, "a change stream");
        }
    };
    Err(Error::permanent("SERVER_SETTINGS", why))
}

/// Drops the slots of all streams in `database`. With `None`, it drops them in every database.
pub async fn drop_all(server: &Server, database: Option<&str>) -> Result<(), Error> {
    let mut slots = list(server).await?;
    slots.retain(|slot| database.is_none_or(|database| slot.database == database));
    for slot in &slots {
        release(server, &format!("{}{RESEND_SUFFIX}", slot.name)).await?;
        remove(server, &slot.name).await?;
    }
    Ok(())
}

/// Ends the session that uses a slot, and drops the slot. Returns whether the slot existed.
pub async fn remove(server: &Server, name: &str) -> Result<bool, Error> {
    server.capabilities().require(Capability::Replication, "dropping a slot")?;
    let drop = format!("SELECT pg_drop_replication_slot(slot_name) {OURS} slot_name = $1");
    let until = Instant::now() + RELEASE_TIMEOUT;
    loop {
        release(server, name).await?;
        let dropped = sqlx::query(server.fill(&drop)).bind(name).execute(server).await;
        match dropped.map_err(Error::from) {
            Err(error) if error.code() == IN_USE && Instant::now() < until => sleep(RELEASE_POLL).await,
            dropped => return Ok(dropped?.rows_affected() > 0),
        }
    }
}

/// Ends the session that uses a slot, and waits until that session is gone.
pub async fn release(server: &Server, name: &str) -> Result<(), Error> {
    let end = format!("SELECT pg_terminate_backend(active_pid, 2000) {OURS} slot_name = $1");
    sqlx::query(server.fill(&end)).bind(name).execute(server).await?;
    Ok(())
}

/// The LSN up to which this primary has flushed its WAL.
pub async fn flushed_lsn(server: &Server) -> Result<u64, Error> {
    let query = sqlx::query_scalar("SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint");
    let lsn: i64 = query.fetch_one(server).await?;
    Ok(lsn.unsigned_abs())
}
