//! Records each tenant's slug on the tenant's server. A registry that was restored from an old backup can then name a
//! database that it does not know.
//!
//! The slugs are in a table in the database `postgres`, to which no tenant can connect. A comment on a role would not
//! do, because every tenant can read the comments on all roles. Never use this module on a shared server,
//! whose database `postgres` is not Reeve's.

use std::collections::BTreeMap;

use reeve_domain::TenantId;
use sqlx::PgConnection;

use crate::error::Error;
use crate::server::Server;

const EXISTS: &str = "SELECT to_regclass('public.reeve_slugs') IS NOT NULL";
const CREATE: &str =
    "CREATE TABLE IF NOT EXISTS public.reeve_slugs (tenant_id text PRIMARY KEY, slug text NOT NULL)";
const RECORD: &str = "INSERT INTO public.reeve_slugs VALUES ($1, $2) ON CONFLICT (tenant_id) DO UPDATE SET slug = excluded.slug";
const REMOVE: &str = "DELETE FROM public.reeve_slugs WHERE tenant_id = $1";
const ALL: &str = "SELECT tenant_id, slug FROM public.reeve_slugs";

/// Records a tenant's slug, and replaces any earlier record.
pub async fn record(server: &Server, tenant: &TenantId, slug: &str) -> Result<(), Error> {
    if !has_table(server).await? {
        let created = sqlx::raw_sql(CREATE).execute(server).await;
        // If two steps create the table at the same time, one of them fails although the table then exists.
        if !has_table(server).await? {
            created?;
        }
    }
    sqlx::query(RECORD).bind(tenant.as_str()).bind(slug).execute(server).await?;
    Ok(())
}

/// Removes a tenant's record, if there is one.
pub async fn remove(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    if has_table(server).await? {
        sqlx::query(REMOVE).bind(tenant.as_str()).execute(server).await?;
    }
    Ok(())
}

/// The recorded slugs, by tenant id. `session` must be connected to the database `postgres`.
pub async fn all(session: &mut PgConnection) -> Result<BTreeMap<String, String>, Error> {
    let exists: bool = sqlx::query_scalar(EXISTS).fetch_one(&mut *session).await?;
    if !exists {
        return Ok(BTreeMap::new());
    }
    let rows: Vec<(String, String)> = sqlx::query_as(ALL).fetch_all(&mut *session).await?;
    Ok(rows.into_iter().collect())
}

async fn has_table(server: &Server) -> Result<bool, Error> {
    let exists: bool = sqlx::query_scalar(EXISTS).fetch_one(server).await?;
    Ok(exists)
}
