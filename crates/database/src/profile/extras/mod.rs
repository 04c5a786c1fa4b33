//! Reads and applies a tenant's tablespaces, publications, and privileges on PostgreSQL's own objects.
//!
//! Publications go wherever the tenant goes. The rest belongs to one server: another server has other disks, and the
//! roles that are not Reeve's can reach neither a copy nor a moved tenant. So only the same tenant on the same server
//! can lose them.

mod built_in;
mod changes;
mod owners;
mod publications;
mod tablespaces;

use reeve_domain::TenantId;
use reeve_domain::tenant::profile::extras::{Extras, Origin, Publication};
use sqlx::Connection;

pub use self::changes::PublicationChanges;
use crate::error::Error;
use crate::publications::{execute, list, quote_names};
use crate::server::Server;

const FILE_MISSING: &str = "58P01";

pub(super) async fn read(server: &Server, tenant: &TenantId, database: &str) -> Result<Extras, Error> {
    let mut session = server.control(database).await?;
    quote_names(&mut session).await?;
    // Printing a row filter locks its table.
    execute(&mut session, "SET lock_timeout = '10s'".to_owned()).await?;
    let extras = Extras {
        origin: Some(origin(server, tenant)),
        tablespace: tablespaces::of_database(&mut session).await?,
        relation_tablespaces: tablespaces::of_relations(&mut session).await?,
        publications: list(server, &mut session, tenant).await?,
        built_in_privileges: built_in::read(server, &mut session).await?,
    };
    let _ = session.close().await;
    Ok(extras)
}

/// Describes what the tenant would lose on this server.
pub(super) async fn obstacles(
    server: &Server,
    tenant: &TenantId,
    extras: &Extras,
) -> Result<Vec<String>, Error> {
    let Extras { origin: from, tablespace, relation_tablespaces, publications, built_in_privileges } = extras;
    let is_in_place = *from == Some(origin(server, tenant));
    let mut obstacles = publications::obstacles(server, publications, is_in_place).await?;
    if is_in_place {
        let used: Vec<String> = tablespace.iter().chain(relation_tablespaces.values()).cloned().collect();
        obstacles.extend(tablespaces::obstacles(server, &used).await?);
        obstacles.extend(built_in::obstacle(server, built_in_privileges).await?);
        obstacles.extend(owners::obstacles(server, tenant).await?);
    }
    Ok(obstacles)
}

/// The options of `CREATE DATABASE`. They are empty, or begin with a space.
pub(super) async fn create_options(server: &Server, extras: &Extras) -> Result<String, Error> {
    tablespaces::create_option(server, extras.tablespace.as_deref()).await
}

/// Gives a side database the extras, except what [`obstacles`] names. Safe to repeat. Returns warnings.
pub(super) async fn apply(
    server: &Server,
    tenant: &TenantId,
    database: &str,
    extras: &Extras,
) -> Result<Vec<String>, Error> {
    let Extras { origin: Some(from), tablespace: _, relation_tablespaces, publications, built_in_privileges } =
        extras
    else {
        return Ok(Vec::new());
    };
    let is_in_place = *from == origin(server, tenant);
    let mut session = server.control_even_if_closed(database).await?;
    quote_names(&mut session).await?;
    // Moving a table to its tablespace copies it.
    execute(&mut session, "SET statement_timeout = 0".to_owned()).await?;
    tablespaces::move_relations(&mut session, relation_tablespaces).await?;
    let warnings = publications::apply(server, &mut session, tenant, publications, is_in_place).await?;
    if is_in_place {
        built_in::apply(server, &mut session, built_in_privileges).await?;
    }
    let _ = session.close().await;
    Ok(warnings)
}

/// The tenant's publications in one of its databases, which may be closed.
pub async fn publications_of(
    server: &Server,
    tenant: &TenantId,
    database: &str,
) -> Result<Vec<Publication>, Error> {
    let mut session = server.control_even_if_closed(database).await?;
    quote_names(&mut session).await?;
    // Printing a row filter locks its table.
    execute(&mut session, "SET lock_timeout = '10s'".to_owned()).await?;
    let found = list(server, &mut session, tenant).await?;
    let _ = session.close().await;
    Ok(found)
}

/// Gives a restored database the publications of the live one. Returns warnings.
///
/// It must have the backup's before, because only the backup knows how a table that was dropped since was published.
pub async fn publish_as_live(
    server: &Server,
    tenant: &TenantId,
    database: &str,
    live: &[Publication],
) -> Result<Vec<String>, Error> {
    let mut session = server.control(database).await?;
    quote_names(&mut session).await?;
    let warnings = publications::apply(server, &mut session, tenant, live, true).await?;
    let _ = session.close().await;
    Ok(warnings)
}

/// Whether the live database is lost or damaged. That must not prevent its restore.
fn is_damage(error: &Error) -> bool {
    error.is_permanent() || error.code() == FILE_MISSING
}

fn origin(server: &Server, tenant: &TenantId) -> Origin {
    let group = server.sharing().map(|sharing| sharing.group.clone());
    Origin { tenant: tenant.clone(), group: group.unwrap_or_default() }
}
