//! Names, lists and drops the logical replication slots of streams.

use std::time::Duration;

use reeve_proto::v1::StreamOrder;
use sqlx::{AssertSqlSafe, PgConnection};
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
const QUERY_CANCELED: &str = "57014";

/// The maximum amount of WAL that a stream's slot may retain. If the server is not shared, PostgreSQL enforces the
/// same limit.
const WAL_BYTES_MAX: i64 = 4 << 30;

/// Selects only the slots in Reeve's databases. A slot in any other database belongs to another program or cluster,
/// whatever its name.
const OURS: &str = "FROM pg_replication_slots WHERE datoid IN {our_databases} AND";
const OF_STREAMS: &str = "slot_name ~ '^reeve_cdc_[0-9a-z]{12}_[0-9]+$'";

/// Commits a WAL record, and returns an LSN just after the WAL that was flushed before that commit. The LSN that
/// `pg_logical_emit_message` returns is not used, because on Aurora it may be unrelated to the streams' positions.
const MARK_WAL: &str = "SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint + 1 \
    FROM set_config('synchronous_commit', 'local', true), pg_logical_emit_message(true, 'reeve', ''::text)";
const IS_USABLE: &str = "SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1 \
    AND database = current_database() AND confirmed_flush_lsn IS NOT NULL AND wal_status <> 'lost')";
const CREATE: &str = "SELECT lsn::text FROM pg_create_logical_replication_slot($1::name, 'pgoutput')";
const SKIP_TO_END: &str = "SELECT pg_replication_slot_advance(slot_name, pg_current_wal_flush_lsn())::text \
    FROM pg_replication_slots WHERE slot_name = $1 AND database = current_database() AND NOT active";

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
    name_of(&order.stream_id, order.generation)
}

/// Like [`name`], for any generation.
pub fn name_of(stream: &str, generation: u64) -> String {
    let id = stream.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    format!("reeve_{id}_{generation}")
}

/// Creates a slot without a snapshot, unless `database` has a usable slot of this name. PostgreSQL first waits for the
/// open write transactions of all databases. Returns false if that takes longer than `limit`.
pub async fn ensure(
    server: &Server,
    database: &str,
    name: &str,
    limit: Option<Duration>,
) -> Result<bool, Error> {
    let mut session = server.control(database).await?;
    let is_usable: bool = sqlx::query_scalar(IS_USABLE).bind(name).fetch_one(&mut session).await?;
    if is_usable {
        return Ok(true);
    }
    remove(server, name).await?;
    let limit_ms = limit.map_or(0, |limit| limit.as_millis());
    let timeouts = format!("SET lock_timeout = 0; SET statement_timeout = {limit_ms}");
    sqlx::raw_sql(AssertSqlSafe(timeouts)).execute(&mut session).await?;
    match sqlx::query(CREATE).bind(name).execute(&mut session).await.map_err(Error::from) {
        Err(error) if limit.is_some() && error.code() == QUERY_CANCELED => Ok(false),
        created => created.map(|_| true),
    }
}

/// Discards all changes that a slot in the session's database has retained so far.
pub async fn skip_to_end(session: &mut PgConnection, name: &str) -> Result<(), Error> {
    sqlx::query(SKIP_TO_END).bind(name).execute(session).await?;
    Ok(())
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

/// The names of the streams' slots that retain more WAL than the limit allows. On a taken-over server, a limit in
/// PostgreSQL's settings replaces this one.
pub async fn too_far_behind(server: &Server) -> Result<Vec<String>, Error> {
    let query = format!(
        "SELECT slot_name::text {OURS} {OF_STREAMS} AND pg_current_wal_lsn() - restart_lsn > $1 \
         AND ($2 OR current_setting('max_slot_wal_keep_size') = '-1')"
    );
    let query = sqlx::query_scalar(server.fill(&query)).bind(WAL_BYTES_MAX).bind(server.is_external());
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

/// Returns an LSN that follows every commit so far. A stream reaches that LSN even if the server is otherwise idle.
pub async fn mark(server: &Server) -> Result<u64, Error> {
    // The first mark flushes any asynchronous commits, so that the second mark's LSN follows them.
    sqlx::query(MARK_WAL).execute(server).await?;
    let lsn: i64 = sqlx::query_scalar(MARK_WAL).fetch_one(server).await?;
    Ok(lsn.unsigned_abs())
}

/// Whether the server runs with `wal_level = logical`.
pub async fn is_logical(server: &Server) -> Result<bool, Error> {
    Ok(sqlx::query_scalar("SELECT current_setting('wal_level') = 'logical'").fetch_one(server).await?)
}
