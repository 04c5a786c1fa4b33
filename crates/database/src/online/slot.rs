//! Creates, checks and drops the replication slots of moves.
//!
//! These slots are not copied to standbys, so a move cannot continue after its source fails over.

use std::time::Duration;

use sqlx::PgConnection;
use tokio::time::{Instant, sleep};

use super::source::Source;
use super::tables::{self, Table};
use crate::backup::dump::TABLE_LOCKED;
use crate::cdc::connection::Connection;
use crate::error::Error;
use crate::identifiers::{literal, ours};
use crate::server::Server;

/// The error code for a gap in the source's changes. After such an error, the copy can never become complete.
pub const GAP: &str = "MOVE_GAP";
/// The most WAL that a slot may hold on an external server that has no `max_slot_wal_keep_size`.
const SHARED_WAL_BYTES_MAX: i64 = 4 << 30;

const BEGIN_ATTEMPTS: u32 = 20;
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const RELEASE_POLL: Duration = Duration::from_millis(20);
const IN_USE: &str = "55006";
const LOCK_NOT_AVAILABLE: &str = "55P03";
const UNDEFINED_OBJECT: &str = "42704";

/// Whether a table was rewritten after the snapshot. `pg_class` shows the table's file as of the snapshot, while
/// `pg_relation_filenode` returns its current file.
const IS_REWRITTEN: &str = "SELECT EXISTS (SELECT FROM pg_class \
    WHERE oid = ANY ($1::bigint[]::oid[]) AND relfilenode IS DISTINCT FROM pg_relation_filenode(oid))";
/// Returns why the slot is invalid, its confirmed LSN, and the end of the WAL. `invalidation_reason` is new in
/// PostgreSQL 17.
const STATE: &str = "SELECT \
        CASE WHEN wal_status = 'lost' THEN coalesce(to_jsonb(s) ->> 'invalidation_reason', 'wal_removed') END, \
        (confirmed_flush_lsn - '0/0')::bigint, (pg_current_wal_flush_lsn() - '0/0')::bigint \
    FROM pg_replication_slots s WHERE slot_name = $1 AND database = current_database() AND NOT pg_is_in_recovery()";
const RETAINED: &str = "SELECT greatest(pg_current_wal_lsn() - restart_lsn, 0)::bigint \
    FROM pg_replication_slots WHERE slot_name = $1 AND database = current_database()";
/// Lists the move's main slot and its temporary slots. Their names all begin with `$1`.
const OF_MOVE: &str = "SELECT slot_name::text FROM pg_replication_slots \
    WHERE starts_with(slot_name, $1) AND database = current_database()";
/// Lists the moves' slots in this cluster's databases. A slot in any other database belongs to another program or
/// cluster, whatever its name.
const ON_SERVER: &str = "SELECT slot_name::text, database::text, pg_is_in_recovery(), \
        CASE WHEN pg_is_in_recovery() THEN 0 ELSE greatest(pg_current_wal_lsn() - restart_lsn, 0)::bigint END, \
        pg_size_bytes(current_setting('max_slot_wal_keep_size')) \
    FROM pg_replication_slots WHERE datoid IN {our_databases} AND slot_name ~ '^reeve_move_[0-9a-f]{16}'";

/// A new slot, with a snapshot of the database at the slot's start.
pub struct Start {
    /// The connection that created the slot. `snapshot_id` is valid only until this connection runs another command. A
    /// temporary slot is dropped when this connection closes.
    pub connection: Connection,
    pub lsn: u64,
    pub snapshot_id: String,
    /// A reader session with an open transaction in the snapshot. Its locks keep the published tables from being
    /// truncated or rewritten.
    pub locks: PgConnection,
}

/// A move's slot on the agent's server.
#[derive(Clone, Debug)]
pub struct Slot {
    pub name: String,
    pub database: String,
    pub is_on_standby: bool,
    pub retained_bytes: u64,
    /// The most WAL that the slot may retain. `None` if the operator has removed the limit.
    pub limit_bytes: Option<u64>,
}

/// Creates the move's slot, replacing any slot from an earlier attempt. PostgreSQL first waits for the open write
/// transactions in all databases to end.
pub async fn begin(source: &Source, is_temporary: bool) -> Result<Start, Error> {
    remove(source).await?;
    let name = source.checked_name()?;
    let mut locks = source.reader().await?;
    let published = tables::list(&mut locks).await?.published;
    let mut connection = source.replication().await?;
    for _ in 0..BEGIN_ATTEMPTS {
        let (lsn, snapshot_id) = connection.create_slot(name, is_temporary).await?;
        if lock_in_snapshot(&mut locks, &snapshot_id, &published).await? {
            return Ok(Start { connection, lsn, snapshot_id, locks });
        }
        sqlx::raw_sql("ROLLBACK").execute(&mut locks).await?;
        connection.execute(&format!("DROP_REPLICATION_SLOT \"{name}\"")).await?;
    }
    let why = format!(
        "a table was truncated, rewritten or locked just as the copy began, {BEGIN_ATTEMPTS} times in a row; pause \
         the job that does so"
    );
    Err(Error::retry(TABLE_LOCKED, why))
}

/// Opens a transaction that uses the snapshot, and locks the tables. Returns false if a lock is unavailable. Also
/// returns false if a table was truncated or rewritten after the snapshot, because the snapshot then shows that table
/// as empty.
///
/// The function never waits for a lock. Waiting could cause a deadlock, which PostgreSQL may resolve by cancelling the
/// tenant's statement.
///
/// Materialized views need no lock. If a view is refreshed during the move, it is copied again at the end of the move.
async fn lock_in_snapshot(
    session: &mut PgConnection,
    snapshot_id: &str,
    tables: &[Table],
) -> Result<bool, Error> {
    let mut script = format!(
        "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET TRANSACTION SNAPSHOT {}",
        literal(snapshot_id)
    );
    for table in tables {
        script += &format!("; LOCK TABLE ONLY {} IN ACCESS SHARE MODE NOWAIT", table.quoted());
    }
    let locked = sqlx::raw_sql(ours(script)).execute(&mut *session).await;
    match locked.map_err(Error::from) {
        Err(error) if error.code() == LOCK_NOT_AVAILABLE => return Ok(false),
        locked => locked?,
    };
    let query = sqlx::query_scalar(IS_REWRITTEN).bind(tables::oids(tables));
    let is_rewritten: bool = query.fetch_one(session).await?;
    Ok(!is_rewritten)
}

/// Fails with [`GAP`] unless the slot can send every transaction that commits after `position`.
pub async fn check(source: &Source, session: &mut PgConnection, position: u64) -> Result<(), Error> {
    let state = sqlx::query_as(STATE).bind(source.name());
    let state: Option<(Option<String>, Option<i64>, i64)> = state.fetch_optional(session).await?;
    let why = match state {
        None | Some((_, None, _)) => {
            "the source has lost the move's replication slot: it failed over, or the slot was dropped because it held \
             more WAL than max_slot_wal_keep_size or the disk allows"
        }
        Some((Some(invalid), ..)) => match invalid.as_str() {
            "wal_removed" => "the move's replication slot held more WAL than max_slot_wal_keep_size allows",
            "idle_timeout" => {
                "the move's replication slot was unused for longer than idle_replication_slot_timeout"
            }
            _ => "PostgreSQL has invalidated the move's replication slot",
        },
        Some((_, Some(confirmed), _)) if confirmed.unsigned_abs() > position => {
            "the copy lacks changes that the source's slot has already released"
        }
        Some((.., end)) if end.unsigned_abs() < position => "the copy has changes that the source has lost",
        Some(_) => return Ok(()),
    };
    Err(Error::permanent(GAP, format!("{why}; start again")))
}

/// The amount of WAL that the source retains for the slot. Returns 0 if the slot does not exist.
pub async fn retained_bytes(source: &Source, session: &mut PgConnection) -> Result<u64, Error> {
    let query = sqlx::query_scalar(RETAINED).bind(source.name());
    let bytes: Option<i64> = query.fetch_optional(session).await?;
    Ok(bytes.unwrap_or_default().unsigned_abs())
}

/// Drops the move's slots, and ends the sessions that use them. Safe to repeat.
pub async fn remove(source: &Source) -> Result<(), Error> {
    let mut session = source.admin().await?;
    let names = sqlx::query_scalar(OF_MOVE).bind(source.checked_name()?);
    let names: Vec<String> = names.fetch_all(&mut session).await?;
    for name in names {
        drop_in(&mut session, &name).await?;
    }
    Ok(())
}

/// The slots of this cluster's moves.
pub async fn list(server: &Server) -> Result<Vec<Slot>, Error> {
    let rows: Vec<(String, String, bool, i64, i64)> =
        sqlx::query_as(server.fill(ON_SERVER)).fetch_all(server).await?;
    // The agent cannot watch an external server's free disk space, so it applies a fixed limit if the server has none.
    let otherwise = server.is_external().then_some(SHARED_WAL_BYTES_MAX.unsigned_abs());
    let slot = |(name, database, is_on_standby, retained, limit): (String, String, bool, i64, i64)| Slot {
        name,
        database,
        is_on_standby,
        retained_bytes: retained.unsigned_abs(),
        limit_bytes: u64::try_from(limit).ok().or(otherwise),
    };
    Ok(rows.into_iter().map(slot).collect())
}

/// Drops one of the slots that [`list`] returned.
pub async fn give_up(server: &Server, slot: &Slot) -> Result<(), Error> {
    drop_in(&mut server.control("postgres").await?, &slot.name).await
}

async fn drop_in(session: &mut PgConnection, name: &str) -> Result<(), Error> {
    let end = "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = $1";
    let until = Instant::now() + RELEASE_TIMEOUT;
    loop {
        sqlx::query(end).bind(name).execute(&mut *session).await?;
        let drop = sqlx::query("SELECT pg_drop_replication_slot($1::name)").bind(name);
        match drop.execute(&mut *session).await.map_err(Error::from) {
            Err(error) if error.code() == IN_USE && Instant::now() < until => sleep(RELEASE_POLL).await,
            // The slot is already gone. PostgreSQL drops a temporary slot when its session ends.
            Err(error) if error.code() == UNDEFINED_OBJECT => return Ok(()),
            dropped => return dropped.map(|_| ()),
        }
    }
}
