//! Warns when an old transaction has kept a vacuum from removing dead rows.

use std::time::Duration;

use super::relations::Relation;
use super::statement::{PROCESS, Statements};
use crate::error::Error;
use crate::identifiers::ours;

/// Fewer dead rows than this are normal in a table that is being written to.
const DEAD_ROWS_MIN: i64 = 1_000;
/// A transaction counts as old if it began at least this long before the vacuum.
const OLDER_BY: Duration = Duration::from_secs(1);

/// A warning that names the old transaction, if there is one. Call it after vacuuming `table`. `took` is how long the
/// vacuum ran.
pub(super) async fn warning(
    statements: &mut Statements<'_>,
    table: &Relation,
    took: Duration,
) -> Result<Option<String>, Error> {
    let dead = sqlx::query_scalar("SELECT pg_catalog.pg_stat_get_dead_tuples($1::oid)").bind(table.oid);
    let dead: i64 = dead.fetch_one(&mut *statements.session).await?;
    if dead < DEAD_ROWS_MIN {
        return Ok(None);
    }
    let oldest = format!(
        "SELECT {PROCESS} FROM pg_stat_activity own JOIN pg_stat_activity other USING (datid) \
         WHERE own.pid = $1 AND other.backend_type = 'client backend' \
            AND (other.backend_xmin IS NOT NULL OR other.backend_xid IS NOT NULL) \
            AND other.xact_start < now() - $2 * interval '1 second' \
         ORDER BY greatest(age(other.backend_xmin), age(other.backend_xid)) DESC LIMIT 1"
    );
    let oldest = sqlx::query_scalar(ours(oldest)).bind(statements.pid).bind((took + OLDER_BY).as_secs_f64());
    let oldest: Option<String> = oldest.fetch_optional(statements.server).await?;
    Ok(oldest.map(|process| {
        format!(
            "{process} prevents the removal of up to {dead} dead rows in {}; end it, and vacuum again",
            table.name
        )
    }))
}
