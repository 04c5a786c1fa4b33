//! Finds the largest tables of a tenant's database without waiting for their locks.

use std::time::Duration;

use reeve_proto::v1::{LargestTables, TableSize};
use sqlx::PgConnection;

use super::unsigned;
use crate::error::Error;

const TABLES: &str = include_str!("tables.sql");
/// Short timeouts, because a table may become locked after the query has checked for locks.
const LIMITS: &str = "SET lock_timeout = '50ms'; SET statement_timeout = '800ms'";
/// The total time for measuring the exact sizes and, if that fails, reading estimates. The timeout is short because
/// the same response also lists the tenant's sessions. That list matters more, and must not be delayed.
const TIMEOUT: Duration = Duration::from_millis(1_500);
pub(super) const CATALOG_TIMED_OUT: &str = "timed out reading the database's catalog";

/// Lists the largest tables. `session` is an admin session in the tenant's database, or the reason why no session
/// could be opened.
pub(super) async fn largest(session: Result<PgConnection, String>) -> LargestTables {
    let listed = async {
        let listed = tokio::time::timeout(TIMEOUT, list(session?)).await;
        let listed = listed.map_err(|_| CATALOG_TIMED_OUT.to_owned())?;
        listed.map_err(|error| error.to_string())
    };
    listed.await.unwrap_or_else(|not_checked| LargestTables { not_checked, ..Default::default() })
}

async fn list(mut session: PgConnection) -> Result<LargestTables, Error> {
    sqlx::raw_sql(LIMITS).execute(&mut session).await?;
    match query(&mut session, true).await {
        Ok(measured) => Ok(measured),
        Err(_) => query(&mut session, false).await,
    }
}

async fn query(session: &mut PgConnection, measures: bool) -> Result<LargestTables, Error> {
    let rows: Vec<(String, i64, bool, Option<i64>, i64)> =
        sqlx::query_as(TABLES).bind(measures).fetch_all(session).await?;
    let mut largest = LargestTables::default();
    for (name, bytes, size_is_estimate, estimated_rows, count) in rows {
        largest.table_count = unsigned(count) as u32;
        largest.tables.push(TableSize {
            name,
            size_bytes: unsigned(bytes),
            size_is_estimate,
            estimated_rows: estimated_rows.map(unsigned),
        });
    }
    Ok(largest)
}
