//! Installs and removes what streams need inside a tenant's database: two publications and the event triggers that
//! maintain them. All streams of a tenant share them; see `install.sql`.

use reeve_domain::TenantId;
use sqlx::{AssertSqlSafe, PgConnection};

use crate::postgres::{Error, Instance};

/// The first publishes inserts and truncates of all tables, the second updates and deletes of those with a replica
/// identity. The event triggers, and the functions and the table in `pg_catalog`, also begin with `reeve_cdc_`.
pub(super) const PUBLICATIONS: [&str; 2] = ["reeve_cdc_inserts", "reeve_cdc_updates"];
/// The table in `pg_catalog` through which the event triggers report to the streams. It keeps no rows.
pub(super) const SCHEMA_CHANGES: &str = "reeve_cdc_schema_changes";

/// The query that describes each table; see [`super::table::Table`].
pub(super) const TABLES: &str = include_str!("tables.sql");
const INSTALL: &str = include_str!("install.sql");
const UNINSTALL: &str = include_str!("uninstall.sql");

/// Two streams of a tenant may start at once. Tenants cannot lock a catalog that they may not write.
const BEGIN: &str =
    "BEGIN; SET LOCAL lock_timeout = '3s'; LOCK TABLE pg_event_trigger IN SHARE UPDATE EXCLUSIVE MODE";
const IS_INSTALLED: &str = "SELECT EXISTS (SELECT FROM pg_publication WHERE pubname = 'reeve_cdc_updates')";
const UNPUBLISHED: &str =
    "SELECT id::bigint FROM pg_catalog.reeve_cdc_tables() WHERE is_published <> (problem IS NULL)";
/// `pg_shdepend` is shared, so no tenant's database has to be opened.
const DATABASES: &str = "SELECT DISTINCT d.datname::text FROM pg_shdepend s JOIN pg_database d ON d.oid = s.dbid \
    WHERE s.classid = 'pg_publication'::regclass AND s.refobjid = 'ctl_owner'::regrole AND d.datallowconn";

/// Safe to repeat.
pub(super) async fn install(session: &mut PgConnection) -> Result<(), Error> {
    sqlx::raw_sql(BEGIN).execute(&mut *session).await?;
    let is_installed: bool = sqlx::query_scalar(IS_INSTALLED).fetch_one(&mut *session).await?;
    if !is_installed {
        let script = INSTALL.replace("{tables}", TABLES);
        sqlx::raw_sql(AssertSqlSafe(script))
            .execute(&mut *session)
            .await?;
    }
    sqlx::raw_sql("COMMIT; SET lock_timeout = '3s'")
        .execute(&mut *session)
        .await?;
    // One table in each transaction, so that no migration can deadlock with this.
    let tables: Vec<i64> = sqlx::query_scalar(UNPUBLISHED).fetch_all(&mut *session).await?;
    for table in tables {
        let publish = sqlx::query("SELECT pg_catalog.reeve_cdc_publish($1::oid)");
        publish.bind(table).execute(&mut *session).await?;
    }
    Ok(())
}

pub(super) async fn uninstall(host: &Instance, tenant: &TenantId) -> Result<(), Error> {
    let mut session = host.control(tenant.as_str()).await?;
    let script = format!("{BEGIN}; {UNINSTALL}; COMMIT");
    sqlx::raw_sql(AssertSqlSafe(script)).execute(&mut session).await?;
    Ok(())
}

/// The tenants whose databases have the objects.
pub(super) async fn installed(host: &Instance) -> Result<Vec<TenantId>, Error> {
    let names: Vec<String> = sqlx::query_scalar(DATABASES).fetch_all(host).await?;
    Ok(names
        .iter()
        .filter_map(|name| TenantId::parse(name).ok())
        .collect())
}
