//! Runs `amcheck` on the tables and B-tree indexes of a live database.
//!
//! The check does not run `CREATE EXTENSION`. It declares the two `amcheck` functions that it needs in `pg_temp`, in a
//! transaction that is rolled back. No other session, dump or standby ever sees those functions.
//!
//! No tenant code may run here. An index with an expression or a predicate is therefore not compared with its table,
//! because the comparison would evaluate that expression or predicate. For such an index, only the order of the
//! entries is checked.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

use sqlx::PgConnection;
use tokio::time::{Instant, sleep};

use super::{PAGE_BYTES, Relation, throttle};
use crate::error::Error;
use crate::server::Server;
use crate::server::capabilities::Capability;

/// One statement checks this many pages of a table. An index cannot be checked in parts.
const RANGE_PAGES: i64 = 4_096;
/// A transaction ends after checking this many bytes, and the check then pauses.
const BATCH_BYTES: u64 = 128 << 20;
const BATCH_TIME: Duration = Duration::from_secs(10);
const WAITERS_POLL: Duration = Duration::from_millis(200);
const LOCK_PAUSE: Duration = Duration::from_secs(5);
const LOCK_ATTEMPTS: u32 = 12;

const BEGIN: &str = "BEGIN READ WRITE; SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = '1s';
    SET LOCAL client_min_messages = error;
    CREATE FUNCTION pg_temp.bt_index_check(regclass, boolean) RETURNS void
        AS '$libdir/amcheck', 'bt_index_check' LANGUAGE C STRICT;
    CREATE FUNCTION pg_temp.verify_heapam(regclass, boolean, boolean, text, bigint, bigint,
        OUT blkno bigint, OUT offnum integer, OUT attnum integer, OUT msg text) RETURNS SETOF record
        AS '$libdir/amcheck', 'verify_heapam' LANGUAGE C";
/// Returns a row for each table and each valid B-tree index. The columns are:
/// 1. the OID
/// 2. whether the relation is an index
/// 3. whether to compare the index with its table
/// 4. the number of bytes that the check will read
const TARGETS: &str = "
    SELECT c.oid::bigint, c.relkind = 'i', plain, coalesce(pg_relation_size(c.oid), 0)
        + CASE WHEN plain THEN coalesce(pg_relation_size(i.indrelid), 0) ELSE 0 END
    FROM pg_class c JOIN pg_am a ON a.oid = c.relam LEFT JOIN pg_index i ON i.indexrelid = c.oid,
        LATERAL (SELECT c.relkind = 'i' AND i.indexprs IS NULL AND i.indpred IS NULL
            AND i.indrelid::bigint = ANY ($1) AS plain) AS p
    WHERE c.oid::bigint = ANY ($1) AND (c.relkind IN ('r', 'm', 't') AND a.amname = 'heap'
        OR c.relkind = 'i' AND a.amname = 'btree' AND i.indisvalid AND i.indisready)";
/// Returns false for an intact index, and raises an error for a damaged one.
const CHECK_INDEX: &str = "SELECT false FROM pg_temp.bt_index_check($1::oid::regclass, $2)";
/// Returns true if a range of a table's pages is damaged. TOAST pointers are not followed, because PostgreSQL may
/// crash on a damaged pointer.
const CHECK_TABLE: &str =
    "SELECT count(*) > 0 FROM pg_temp.verify_heapam($1::oid::regclass, true, false, 'none', $2, $3)";
/// Cancels the statement of session `$1` if that session blocks any other session.
const GIVE_WAY: &str = "SELECT pg_cancel_backend($1) \
    WHERE EXISTS (SELECT FROM pg_locks WHERE NOT granted AND $1 = ANY (pg_blocking_pids(pid)))";

/// The work of one statement.
struct Part<'a> {
    relation: &'a Relation,
    kind: Kind,
    bytes: u64,
}

#[derive(Clone, Copy)]
enum Kind {
    Index {
        against_table: bool,
    },
    /// A range of pages. A bound of `None` means the start or the end of the table.
    Table {
        first: Option<i64>,
        last: Option<i64>,
    },
}

/// Whether an SQLSTATE means damage: an internal error, a missing file, or an I/O error.
fn is_damage(code: &str) -> bool {
    code.starts_with("XX") || code == "58P01" || code == "58030"
}

/// Checks `relations`, and adds the names of the damaged ones to `failed`.
pub async fn run(
    server: &Server,
    database: &str,
    relations: &[&Relation],
    bytes_per_s: u64,
    failed: &mut BTreeSet<String>,
) -> Result<(), Error> {
    server.capabilities().require(Capability::UntrustedExtensions, "amcheck")?;
    let mut session = server.control(database).await?;
    let pid: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut session).await?;
    let mut parts = parts(&mut session, relations).await?;
    let mut attempts = 0;
    while !parts.is_empty() {
        let (before, mut bytes) = (parts.len(), 0);
        let result = tokio::select! {
            result = batch(&mut session, &mut parts, &mut bytes, failed) => result,
            never = give_way(server, pid) => match never {},
        };
        sqlx::raw_sql("ROLLBACK").execute(&mut session).await?;
        attempts = if parts.len() < before { 0 } else { attempts + 1 };
        match result {
            Ok(()) => {}
            // The statement timed out on a lock, or was cancelled because it blocked another session.
            Err(error) if ["55P03", "57014", "40P01"].contains(&error.code()) => {
                if attempts >= LOCK_ATTEMPTS {
                    return Err(Error::retry("INTEGRITY_CHECK", "other sessions keep locking a table"));
                }
                sleep(LOCK_PAUSE).await;
            }
            Err(error) => return Err(error),
        }
        throttle(bytes, bytes_per_s).await;
    }
    Ok(())
}

async fn parts<'a>(
    session: &mut PgConnection,
    relations: &[&'a Relation],
) -> Result<VecDeque<Part<'a>>, Error> {
    let by_oid: BTreeMap<i64, &Relation> = relations.iter().map(|one| (one.oid, *one)).collect();
    let oids: Vec<i64> = by_oid.keys().copied().collect();
    let targets: Vec<(i64, bool, bool, i64)> = sqlx::query_as(TARGETS).bind(oids).fetch_all(session).await?;
    let mut parts = VecDeque::new();
    for (oid, is_index, against_table, bytes) in targets {
        let Some(&relation) = by_oid.get(&oid) else {
            continue;
        };
        let mut add = |kind, bytes: i64| {
            let bytes = bytes.unsigned_abs();
            parts.push_back(Part { relation, kind, bytes });
        };
        if is_index {
            add(Kind::Index { against_table }, bytes);
            continue;
        }
        let pages = bytes / PAGE_BYTES as i64;
        for start in (0..pages.max(1)).step_by(RANGE_PAGES as usize) {
            let end = start + RANGE_PAGES;
            let (first, last) = ((start > 0).then_some(start), (end < pages).then_some(end - 1));
            add(Kind::Table { first, last }, (end.min(pages) - start) * PAGE_BYTES as i64);
        }
    }
    Ok(parts)
}

/// Checks parts from the front of the queue, and removes each one that is done. This begins a transaction, which the
/// caller must roll back.
async fn batch(
    session: &mut PgConnection,
    parts: &mut VecDeque<Part<'_>>,
    bytes: &mut u64,
    failed: &mut BTreeSet<String>,
) -> Result<(), Error> {
    match sqlx::raw_sql(BEGIN).execute(&mut *session).await.map_err(Error::from) {
        Err(error) if error.code() == "58P01" => {
            let why = "amcheck is not installed; it is one of PostgreSQL's contrib modules";
            return Err(Error::permanent("INTEGRITY_CHECK", why));
        }
        Err(error) => return Err(error),
        Ok(_) => {}
    }
    let began = Instant::now();
    while *bytes < BATCH_BYTES
        && began.elapsed() < BATCH_TIME
        && let Some(part) = parts.front()
    {
        let query = match part.kind {
            Kind::Index { against_table } => {
                sqlx::query_scalar(CHECK_INDEX).bind(part.relation.oid).bind(against_table)
            }
            Kind::Table { first, last } => {
                sqlx::query_scalar(CHECK_TABLE).bind(part.relation.oid).bind(first).bind(last)
            }
        };
        *bytes += part.bytes;
        let result: Result<bool, _> = query.persistent(false).fetch_one(&mut *session).await;
        let has_failed = result.is_err();
        let is_damaged = match result {
            Ok(is_damaged) => is_damaged,
            Err(error) => is_caused_by_damage(session, part.relation, error.into()).await?,
        };
        if is_damaged {
            failed.insert(part.relation.name.clone());
        }
        parts.pop_front();
        if has_failed {
            break;
        }
    }
    Ok(())
}

/// Whether a check's error means that the relation is damaged. Returns false if the check failed because the relation
/// was dropped or has shrunk in the meantime. An unrelated error is returned as `Err`.
async fn is_caused_by_damage(
    session: &mut PgConnection,
    relation: &Relation,
    error: Error,
) -> Result<bool, Error> {
    sqlx::raw_sql("ROLLBACK; BEGIN").execute(&mut *session).await?;
    let is_usable = sqlx::query_scalar(
        "SELECT EXISTS (SELECT FROM pg_class c LEFT JOIN pg_index i ON i.indexrelid = c.oid \
         WHERE c.oid::bigint = $1 AND i.indisvalid IS NOT false)",
    );
    let is_usable: bool = is_usable.bind(relation.oid).fetch_one(session).await?;
    match error.code() {
        _ if !is_usable => Ok(false),
        // The range of pages is beyond the table's end.
        "22023" => Ok(false),
        code if is_damage(code) => Ok(true),
        _ => Err(error),
    }
}

/// Cancels the check whenever it blocks another session. Otherwise a migration could wait for the check's lock, and
/// all of the tenant's queries would queue up behind that migration.
async fn give_way(server: &Server, pid: i32) -> Infallible {
    loop {
        sleep(WAITERS_POLL).await;
        // Ignore an error here. If PostgreSQL is down, the check itself fails and reports it.
        let _ = sqlx::query(GIVE_WAY).bind(pid).execute(server).await;
    }
}
