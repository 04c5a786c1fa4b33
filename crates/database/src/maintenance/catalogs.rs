//! Runs `VACUUM FREEZE` on the system catalogs, the extensions' tables and the agent's tables in a tenant's database.
//! The tenant does not own these tables, but the database's transaction ID age decreases only if they are frozen too.
//!
//! The vacuum runs as the admin account, so it must not call a tenant's function. A vacuum could call such a function
//! only through an index, and a tenant cannot create indexes on these tables.

use std::time::Duration;

use super::{Maintenance, Summary, explained};
use crate::error::Error;
use crate::identifiers::ours;

/// Returns each table's name, and whether the admin account may vacuum it. `$1`: the tenant's id.
const TABLES: &str = "SELECT format('%I.%I', n.nspname, c.relname), \
        pg_has_role(c.relowner, 'USAGE') OR NOT c.relisshared AND pg_has_role(d.datdba, 'USAGE') \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_database d ON d.datname = current_database() \
    WHERE c.relkind IN ('r', 'm') AND c.relpersistence <> 't' \
        AND NOT starts_with(pg_get_userbyid(c.relowner), $1)";
const AGE: &str = "SELECT age(datfrozenxid) FROM pg_database WHERE datname = current_database()";
/// PostgreSQL's default `vacuum_freeze_min_age`. If a database's age is still above this after a freeze, something is
/// holding back its oldest transaction ID.
const AGE_EXPECTED_MAX: i32 = 50_000_000;
/// A vacuum fails with one of these SQLSTATEs if the table or its schema was dropped after the tables were listed.
const DROPPED: [&str; 2] = ["42P01", "3F000"];
const LOCK_TIMEOUT: &str = "30s";
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(1);

/// Freezes the tables, and adds the database's new age to the summary. Call it after the tenant's own tables are
/// frozen.
pub async fn freeze(maintenance: &Maintenance<'_>, summary: &mut Summary) -> Result<(), Error> {
    let Maintenance { server, tenant, job, progress } = maintenance;
    let mut session = server.control(&server.database(tenant)).await?;
    let settings =
        format!("SET vacuum_cost_delay = {}; SET lock_timeout = '{LOCK_TIMEOUT}'", job.cost_delay_ms);
    sqlx::raw_sql(ours(settings)).execute(&mut session).await?;
    let tables: Vec<(String, bool)> =
        sqlx::query_as(TABLES).bind(tenant.as_str()).fetch_all(&mut session).await?;
    let (allowed, refused): (Vec<_>, Vec<_>) = tables.into_iter().partition(|(_, is_allowed)| *is_allowed);
    progress.begin("system catalogs", allowed.len() as u64, "tables");
    for (name, _) in &allowed {
        // Do not truncate empty pages, because that takes a lock on the catalog that blocks every session.
        let vacuum = format!("VACUUM (FREEZE, TRUNCATE false, PARALLEL 0) {name}");
        let vacuum = sqlx::raw_sql(ours(vacuum)).execute(&mut session);
        tokio::pin!(vacuum);
        let result = loop {
            match tokio::time::timeout(KEEP_ALIVE_EVERY, &mut vacuum).await {
                Ok(result) => break result,
                Err(_) => progress.keep_alive(),
            }
        };
        match result.map_err(Error::from) {
            Err(error) if !DROPPED.contains(&error.code()) => return Err(explained(error).of(name)),
            _ => {}
        }
        progress.advance(1);
    }
    let age: i32 = sqlx::query_scalar(AGE).fetch_one(&mut session).await?;
    summary.lines.push(format!("froze {} system tables; the transaction id age is {age}", allowed.len()));
    if !refused.is_empty() {
        summary.warnings.push(format!(
            "the account lacks the privilege to freeze {} system tables, so they are left to autovacuum",
            refused.len()
        ));
    } else if age > AGE_EXPECTED_MAX {
        let why =
            "an old transaction, a temporary table or a replication slot keeps the transaction id age high";
        summary.warnings.push(why.to_owned());
    }
    Ok(())
}
