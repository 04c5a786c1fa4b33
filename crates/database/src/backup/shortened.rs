//! Finds tables whose data file was truncated on disk. This damage is easy to miss: no checksum fails, and a dump of
//! the table succeeds but lacks the lost rows.
//!
//! PostgreSQL's statistics are a cheap way to find suspect tables, but they may be out of date. A suspect counts as
//! truncated only if an index entry points beyond the file's end. The index is read as the unprivileged dump role,
//! because planning a query can call a tenant's function.

use sqlx::{AssertSqlSafe, PgConnection};

use super::contents::relations::Relation;
use super::dump::Snapshot;
use crate::error::Error;
use crate::roles::{self, DUMP_ROLE};
use crate::server::{Server, connect};

const SUSPECTS: &str = include_str!("shortened.sql");
/// Forces a plain index scan, because no other kind of scan reads the row of every index entry.
const BEFORE_SCAN: &str = "SAVEPOINT scan; SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; \
    SET LOCAL enable_sort = off; SET LOCAL jit = off";
/// A query fails with one of these SQLSTATEs if the table or its column was dropped after the suspects were listed.
const DROPPED: [&str; 3] = ["3F000", "42P01", "42703"];

/// A table's OID, name and file path, and an `ORDER BY` clause that matches one of the table's indexes.
type Suspect = (i64, String, Option<String>, String);

/// Returns the names of truncated tables in a live database. The check needs the dump role to have access to the
/// database, and a standby cannot grant that access. On a standby, the result is therefore empty until the first
/// backup has granted it.
pub async fn in_database(server: &Server, database: &str, is_standby: bool) -> Result<Vec<String>, Error> {
    let mut admin = server.control(database).await?;
    let suspects: Vec<Suspect> = sqlx::query_as(SUSPECTS).fetch_all(&mut admin).await?;
    if suspects.is_empty() || (is_standby && !roles::is_dump_admitted(&mut admin, database).await?) {
        return Ok(Vec::new());
    }
    roles::admit_dump_in(server, &mut admin, database).await?;
    let options = server.bulk_options(DUMP_ROLE, database);
    let mut session = connect(&options).await?;
    sqlx::raw_sql("BEGIN READ ONLY").execute(&mut session).await?;
    confirm(&mut session, &mut connect(&options).await?, suspects).await
}

/// The names of truncated tables in a backup's snapshot.
pub async fn in_snapshot(snapshot: &mut Snapshot) -> Result<Vec<String>, Error> {
    let mut suspects: Vec<Suspect> = sqlx::query_as(SUSPECTS).fetch_all(&mut snapshot.session).await?;
    suspects.retain(|(oid, ..)| !snapshot.left_out.oids.contains(oid));
    if suspects.is_empty() {
        return Ok(Vec::new());
    }
    let (session, current) = snapshot.sessions().await?;
    confirm(session, current, suspects).await
}

/// Returns the names of the suspects that really are truncated. Both sessions must be logged in as the dump role, and
/// `session` must be in a transaction.
async fn confirm(
    session: &mut PgConnection,
    current: &mut PgConnection,
    suspects: Vec<Suspect>,
) -> Result<Vec<String>, Error> {
    let mut shortened = Vec::new();
    for (oid, name, file, order) in suspects {
        sqlx::raw_sql(BEFORE_SCAN).execute(&mut *session).await?;
        let is_shortened = match points_beyond_end(session, current, oid, &name, &order).await {
            Err(error) if DROPPED.contains(&error.code()) => false,
            // Count only errors about the table's own file. A damaged index does not remove rows from a dump.
            Err(error) if error.code().starts_with("XX") || error.code() == "58P01" => {
                error.to_string().split(['"', '.']).any(|part| Some(part) == file.as_deref())
            }
            result => result?,
        };
        sqlx::raw_sql("ROLLBACK TO scan; RELEASE scan").execute(&mut *session).await?;
        if is_shortened {
            shortened.push(name);
        }
    }
    Ok(shortened)
}

/// Whether an index entry points beyond the table's end. For a truncated table, this usually returns an error, because
/// the query cannot read the lost pages. It returns true if those pages are still in memory.
async fn points_beyond_end(
    session: &mut PgConnection,
    current: &mut PgConnection,
    oid: i64,
    name: &str,
    order: &str,
) -> Result<bool, Error> {
    let table = Relation { leaf_oids: vec![oid], leaf_names: vec![name.to_owned()], ..Relation::default() };
    if !table.can_be_queried(session, current).await? {
        return Ok(false);
    }
    let query = format!(
        "SELECT coalesce(max(ctid) >= ('(' || pg_relation_size(max(tableoid)) / 8192 || ',0)')::tid, false) \
         FROM (SELECT ctid, tableoid FROM ONLY {name} ORDER BY {order}) AS indexed"
    );
    Ok(sqlx::query_scalar(AssertSqlSafe(query)).persistent(false).fetch_one(session).await?)
}
