//! Finds the relations to maintain, and the invalid indexes that a reindex has left.

use reeve_proto::v1::{self, maintenance::Kind};
use sqlx::PgConnection;

use crate::error::Error;

/// A table by the name `$1`, with or without its schema and quotes. The exact spelling wins over lower case.
const TABLE: &str = "SELECT c.oid::bigint FROM pg_catalog.pg_class c \
    JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
    JOIN (VALUES (1, $1), (2, pg_catalog.replace($1, '\"', '')), (3, pg_catalog.lower($1))) AS typed (rank, name) \
        ON typed.name = n.nspname || '.' || c.relname OR typed.name = c.relname AND pg_catalog.pg_table_is_visible(c.oid) \
    WHERE c.relkind IN ('r', 'm', 'p') AND c.relpersistence <> 't' ORDER BY rank LIMIT 1";
const INVALID: &str = "SELECT indexrelid::bigint FROM pg_catalog.pg_index WHERE NOT indisvalid";
/// The indexes that have become invalid, other than `$1`, and have the name of a reindex's new or old copy.
const LEFTOVERS: &str = "SELECT pg_catalog.format('%I.%I', n.nspname, c.relname) FROM pg_catalog.pg_index i \
    JOIN pg_catalog.pg_class c ON c.oid = i.indexrelid JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
    WHERE NOT i.indisvalid AND i.indexrelid::bigint <> ALL ($1) AND c.relname ~ '_cc(new|old)[0-9]*$' \
        AND n.nspname <> 'pg_toast' AND pg_catalog.pg_has_role(c.relowner, 'USAGE')";
/// What a statement changes about the relation `$1`. A concurrent reindex changes the OID, so it goes by name.
const MARKER: &str = "SELECT CASE $2 WHEN 'file' THEN pg_catalog.pg_relation_filenode($1::regclass)::text \
    WHEN 'analyze' THEN pg_catalog.pg_stat_get_last_analyze_time($1::regclass)::text \
    ELSE pg_catalog.pg_stat_get_last_vacuum_time($1::regclass)::text END";

/// A table or an index.
pub(super) struct Relation {
    /// With its schema, and quoted where SQL needs it.
    pub name: String,
    pub is_valid: bool,
    /// It is the index of an exclusion constraint.
    pub is_exclusion: bool,
}

/// Fails if the database lacks one of the job's tables.
pub(super) async fn list(session: &mut PgConnection, job: &v1::Maintain) -> Result<Vec<Relation>, Error> {
    let mut named: Vec<i64> = Vec::new();
    for table in &job.tables {
        let found = sqlx::query_scalar(TABLE).bind(table.as_str());
        let found: Option<i64> = found.fetch_optional(&mut *session).await?;
        let missing = || Error::permanent("TABLE_NOT_FOUND", format!("the database has no table {table}"));
        named.push(found.ok_or_else(missing)?);
    }
    let query = sqlx::query_as(include_str!("relations.sql")).bind(named);
    let rows: Vec<(String, bool, bool)> = query.bind(kind_of(job)).fetch_all(session).await?;
    let relations = rows.into_iter().map(|(name, is_valid, is_exclusion)| Relation {
        name,
        is_valid,
        is_exclusion,
    });
    Ok(relations.collect())
}

/// A value that differs after the job's statement, unless PostgreSQL has skipped the relation.
pub(super) async fn marker(
    session: &mut PgConnection,
    job: &v1::Maintain,
    relation: &Relation,
) -> Result<Option<String>, Error> {
    let rewrites = job.full || job.kind() == Kind::Reindex;
    let query = sqlx::query_scalar(MARKER).bind(relation.name.as_str());
    let query = query.bind(if rewrites { "file" } else { kind_of(job) });
    Ok(query.fetch_one(session).await?)
}

/// The OIDs of the database's invalid indexes.
pub async fn invalid_indexes(session: &mut PgConnection) -> Result<Vec<u32>, Error> {
    let oids: Vec<i64> = sqlx::query_scalar(INVALID).fetch_all(session).await?;
    Ok(oids.into_iter().map(|oid| oid as u32).collect())
}

pub(super) async fn leftovers(
    session: &mut PgConnection,
    invalid_before: &[u32],
) -> Result<Vec<String>, Error> {
    let before: Vec<i64> = invalid_before.iter().copied().map(i64::from).collect();
    Ok(sqlx::query_scalar(LEFTOVERS)
        .bind(before)
        .fetch_all(session)
        .await?)
}

fn kind_of(job: &v1::Maintain) -> &'static str {
    match job.kind() {
        Kind::Reindex => "reindex",
        Kind::Analyze => "analyze",
        _ => "vacuum",
    }
}
