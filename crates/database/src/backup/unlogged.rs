//! Names the unlogged tables and sequences of a database that was recovered from WAL, which holds none of their data.

use sqlx::PgConnection;

use super::differences;
use crate::error::Error;

/// An operation truncates each line of its proof at 400 bytes.
const LIST_BYTES_MAX: usize = 280;

/// A sequence that belongs to an unlogged table's column is left out.
const UNLOGGED: &str = "SELECT c.relkind = 'r', format('%I.%I', n.nspname, c.relname) COLLATE \"C\" \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE c.relpersistence = 'u' AND c.relkind IN ('r', 'S') AND NOT (c.relkind = 'S' AND EXISTS ( \
        SELECT FROM pg_depend d JOIN pg_class t ON t.oid = d.refobjid WHERE d.classid = 'pg_class'::regclass \
        AND d.objid = c.oid AND d.refclassid = 'pg_class'::regclass AND t.relpersistence = 'u')) \
    ORDER BY 2";

/// Warnings that list them. `session` belongs to the dump role, which searches only `pg_catalog`.
pub async fn warnings(session: &mut PgConnection) -> Result<Vec<String>, Error> {
    let found: Vec<(bool, String)> = sqlx::query_as(UNLOGGED).fetch_all(session).await?;
    let mut warnings = Vec::new();
    for (of_tables, what) in
        [(true, "unlogged tables come back empty"), (false, "unlogged sequences start over")]
    {
        let names = found.iter().filter(|(is_table, _)| *is_table == of_tables);
        let names: Vec<String> = names.map(|(_, name)| name.clone()).collect();
        if !names.is_empty() {
            warnings.push(format!("{what}: {}", differences::list(&names, LIST_BYTES_MAX)));
        }
    }
    Ok(warnings)
}
