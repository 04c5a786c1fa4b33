//! Works out which privileges an imported database should have, according to its channel's migration files.
//!
//! During an import, the dump is loaded into a separate database, and the tenant's own database is still empty. The
//! agent runs the files in that empty database, and reads the resulting privileges. The imported database later
//! replaces the tenant's own database.

use std::collections::BTreeSet;

use reeve_database::Error;
use reeve_database::backup::differences::Differences;
use reeve_database::provision::{self, database_settings};
use reeve_database::schema::ledger::Ledger;
use reeve_database::schema::{Channel, privileges};
use reeve_database::tenant::TenantSpec;
use sqlx::PgConnection;

use crate::steps::{Context, migrate};

const OBJECTS: &str = "SELECT pg_catalog.concat_ws(' ', nspname, name) FROM pg_catalog.pg_namespace n, LATERAL ( \
        SELECT relname FROM pg_catalog.pg_class WHERE relnamespace = n.oid AND relkind IN ('r', 'p', 'v', 'm', 'S') \
        UNION SELECT proname FROM pg_catalog.pg_proc WHERE pronamespace = n.oid) AS objects (name) \
    WHERE nspname !~ '^(pg_|_reeve|information_schema$)'";

/// The result of running the migration files in the empty database.
struct Built {
    statements: Vec<String>,
    /// The number of objects that the files created but that the imported database lacks.
    unmatched: usize,
}

/// Returns the statements that set the privileges in the imported database. `session` is connected to that database.
/// The statements give the same privileges as running the channel's files up to the database's schema version.
pub(super) async fn find(
    context: &Context<'_>,
    channel: &Channel,
    session: &mut PgConnection,
    differences: &mut Differences,
) -> Result<Vec<String>, Error> {
    let ledger = Ledger::read(session).await?;
    let target_version = ledger.versions(&channel.versions)?.highest();
    if target_version == 0 || !channel.states_privileges() {
        return Ok(Vec::new());
    }
    let (server, imported) = (context.hosting.server(), objects(session).await?);
    let mut tenant = TenantSpec { target_version, ..context.tenant.clone() };
    let mut built = build(context, &tenant, &imported).await;
    let may_differ = built.as_ref().map_or_else(Error::is_permanent, |built| built.unmatched > 0);
    // If the files failed, or created objects that the imported database lacks, try again without the tenant's
    // `search_path`. In the original database, the files may have run before `search_path` was set, and so created
    // their objects in other schemas.
    if may_differ && tenant.database_settings.remove("search_path").is_some() {
        provision::drop_database(server, &tenant.id).await?;
        let other = build(context, &tenant, &imported).await;
        database_settings::catch_up(server, context.tenant).await?;
        let unmatched =
            |built: &Result<Built, Error>| built.as_ref().map_or(usize::MAX, |built| built.unmatched);
        if unmatched(&other) < unmatched(&built) {
            built = other;
        }
    }
    match built {
        Ok(built) => Ok(built.statements),
        Err(error) if error.is_permanent() => {
            differences.add(
                "what the channel's files revoke",
                format!("is not revoked, because the files fail on an empty database: {error}"),
            );
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

async fn build(
    context: &Context<'_>,
    tenant: &TenantSpec,
    imported: &BTreeSet<String>,
) -> Result<Built, Error> {
    let server = context.hosting.server();
    let context = Context { tenant, pushed: context.pushed.clone(), ..*context };
    Box::pin(migrate::migrate(&context)).await?;
    let built = objects(&mut server.control(tenant.id.as_str()).await?).await?;
    Ok(Built {
        statements: privileges::current(server, &tenant.id).await?,
        unmatched: built.difference(imported).count(),
    })
}

async fn objects(session: &mut PgConnection) -> Result<BTreeSet<String>, Error> {
    let names: Vec<String> = sqlx::query_scalar(OBJECTS).fetch_all(session).await?;
    Ok(names.into_iter().collect())
}
