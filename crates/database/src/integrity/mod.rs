//! Lists a database's relations, and checks them with `amcheck`.

pub mod amcheck;

use std::time::Duration;

use tokio::time::sleep;

use crate::error::Error;
use crate::server::Server;

/// The size of a page in a default build of PostgreSQL.
pub const PAGE_BYTES: usize = 8192;

/// Lists the relations that have files. A TOAST table is listed under its parent table's name.
///
/// The query calls `pg_relation_filepath` only once per relation. If `WHERE` and `SELECT` each called it, a relation
/// that is dropped between the two calls would be returned with a NULL path.
const RELATIONS: &str = "
    SELECT c.oid::bigint, path, c.relpersistence = 'p',
        format('%s %s', CASE c.relkind WHEN 'i' THEN 'index' WHEN 'S' THEN 'sequence' ELSE 'table' END,
            coalesce(parent.oid, c.oid)::regclass)
    FROM pg_class c LEFT JOIN pg_class parent ON parent.reltoastrelid = c.oid, pg_relation_filepath(c.oid) AS path
    WHERE c.relpersistence <> 't' AND NOT c.relisshared AND path IS NOT NULL";

/// A table, index or sequence that has files.
pub struct Relation {
    pub oid: i64,
    /// The relation's kind and name, such as `index public.note_pkey`.
    pub name: String,
    pub path: String,
    pub is_logged: bool,
}

/// A database's relations, without shared and temporary ones.
pub async fn list(server: &Server, database: &str) -> Result<Vec<Relation>, Error> {
    let mut session = server.control(database).await?;
    let rows = sqlx::query_as(RELATIONS).fetch_all(&mut session).await?;
    let relations =
        rows.into_iter().map(|(oid, path, is_logged, name)| Relation { oid, name, path, is_logged });
    Ok(relations.collect())
}

/// Sleeps for as long as it would take to read `bytes` at the rate `bytes_per_s`.
pub async fn throttle(bytes: u64, bytes_per_s: u64) {
    sleep(Duration::from_secs_f64(bytes as f64 / bytes_per_s.max(1) as f64)).await;
}
