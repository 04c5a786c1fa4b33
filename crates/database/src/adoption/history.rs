//! Reads the migration history of a database that is not a tenant's yet.
//!
//! The history table belongs to the team, so a query on it could run the team's code. Each query therefore runs as the
//! database's former owner, in a read-only transaction.

use reeve_schema::{Layout, applied};
use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Row};

use super::objects::{Kind, Object};
use super::review::Request;
use crate::error::Error;
use crate::identifiers::{ours, quoted, tenants_own};
use crate::schema::ledger::Versions;
use crate::schema::{Channel, baseline};

/// The channel's versions that the database has.
pub(super) async fn versions(
    session: &mut PgConnection,
    owner: &str,
    channel: &Channel,
    request: &Request<'_>,
) -> Result<Versions, Error> {
    begin_as(session, owner).await?;
    let found = baseline::read(session, channel, &request.order()).await;
    sqlx::raw_sql("ROLLBACK").execute(session).await?;
    match found? {
        baseline::AppliedMigrations::Files { versions, .. } => Ok(Versions(versions)),
        baseline::AppliedMigrations::Ledger(ledger) => ledger.versions(&channel.versions),
    }
}

/// The last migration in the history table of any tool that Reeve knows.
pub(super) async fn last_migration(
    session: &mut PgConnection,
    objects: &[Object],
) -> Result<Option<String>, Error> {
    for layout in Layout::ALL {
        let tables = objects.iter().filter(|one| one.kind == Kind::Table);
        for table in tables.filter(|table| layout.history_table() == Some(&table.short_name)) {
            let Some(query) = applied::query(layout, &table.name) else { continue };
            begin_as(session, &table.access.owner).await?;
            // Several tools use the same name, so the table may lack this tool's columns.
            let rows = sqlx::raw_sql(tenants_own(query)).fetch_all(&mut *session).await.unwrap_or_default();
            sqlx::raw_sql("ROLLBACK").execute(&mut *session).await?;
            let is_applied = |row: &&PgRow| matches!(row.try_get::<&str, _>(1), Ok("applied" | "baseline"));
            if let Some(row) = rows.iter().rfind(is_applied) {
                return Ok(Some(row.try_get(0)?));
            }
        }
    }
    Ok(None)
}

async fn begin_as(session: &mut PgConnection, owner: &str) -> Result<(), Error> {
    let begin = format!(
        "BEGIN READ ONLY; SET LOCAL lock_timeout = '5s'; SET LOCAL row_security = off; SET LOCAL ROLE {}",
        quoted(owner)
    );
    sqlx::raw_sql(ours(begin)).execute(session).await?;
    Ok(())
}
