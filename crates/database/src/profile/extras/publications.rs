//! Gives a side database the tenant's publications, and chooses their owners.

use reeve_domain::TenantId;
use reeve_domain::consequence::some_names;
use reeve_domain::tenant::profile::extras::{Publication, Publishable};
use sqlx::{Connection, PgConnection};

use super::is_damage;
use crate::error::Error;
use crate::identifiers::{Ident, RoleSuffix, quoted, tenant_of};
use crate::publications::{accept, can_create, create, execute, list, publishable, quote_names};
use crate::server::Server;

/// Whether the account has the privileges of the role `$1`, and can make it an owner. No row if there is no such role.
const IS_USABLE: &str = "SELECT pg_has_role(oid, 'USAGE') AND pg_has_role(oid, \
    CASE WHEN current_setting('server_version_num')::integer >= 160000 THEN 'SET' ELSE 'MEMBER' END) \
    FROM pg_roles WHERE rolname = $1";
const GENERATED_COLUMNS_SINCE: u32 = 18;

/// Who owns a publication in the new database.
enum Owner {
    Tenant,
    Same,
    /// The owner should stay the same, but the account cannot act for it.
    Account,
}

pub(super) async fn obstacles(
    server: &Server,
    all: &[Publication],
    is_in_place: bool,
) -> Result<Vec<String>, Error> {
    let mut obstacles = Vec::new();
    for publication in all {
        let name = publication.name.replace(char::is_control, "?");
        if let Some(why) = obstacle(server, publication) {
            obstacles.push(format!("the publication {name} would be left out, because {why}"));
        } else if let Owner::Account = owner(server, publication, is_in_place).await? {
            let (role, account) = (quoted(&publication.owner), quoted(&server.connector().account));
            let grant = crate::roles::grant_advice(server.connector().major, &role, &account);
            obstacles.push(format!("the publication {name} would lose its owner; run {grant}"));
        }
    }
    Ok(obstacles)
}

fn obstacle(server: &Server, publication: &Publication) -> Option<&'static str> {
    if !can_create(server, publication) {
        return Some("only a superuser can publish all tables or a schema");
    }
    (publication.has_generated_columns == Some(true) && server.connector().major < GENERATED_COLUMNS_SINCE)
        .then_some("publishing generated columns needs PostgreSQL 18")
}

/// Creates the wanted publications, and drops the tenant's others. Leaves those that the account could not create again.
/// Returns a warning for each publication that lacks a table which this database has.
pub(super) async fn apply(
    server: &Server,
    session: &mut PgConnection,
    tenant: &TenantId,
    wanted: &[Publication],
    is_in_place: bool,
) -> Result<Vec<String>, Error> {
    let own = list(server, session, tenant).await?;
    let mut fixed = Vec::new();
    for publication in &own {
        if !can_create(server, publication) || is_usable(server, &publication.owner).await? != Some(true) {
            fixed.push(publication.name.as_str());
        } else if wanted.iter().all(|one| one.name != publication.name) {
            execute(session, format!("DROP PUBLICATION {}", quoted(&publication.name))).await?;
        }
    }
    let is_possible =
        |one: &&Publication| obstacle(server, one).is_none() && !fixed.contains(&one.name.as_str());
    let wanted: Vec<&Publication> = wanted.iter().filter(is_possible).collect();
    if wanted.is_empty() {
        return Ok(Vec::new());
    }
    let names: Vec<String> = wanted.iter().map(|one| one.name.clone()).collect();
    accept(server, tenant, &names).await?;
    let target = publishable(session).await?;
    let live = if own.is_empty() { Publishable::default() } else { of_live(server, tenant).await? };
    let mut warnings = Vec::new();
    for publication in wanted {
        let own = own.iter().find(|one| one.name == publication.name);
        let mut fitted = publication.fitted(own, &target, &live);
        match owner(server, publication, is_in_place).await? {
            Owner::Tenant => Ident::role(tenant, RoleSuffix::Ddl).as_str().clone_into(&mut fitted.owner),
            Owner::Same => {}
            Owner::Account => fitted.owner.clone_from(&server.connector().account),
        }
        let is_unfit =
            |table: &&String| target.tables.contains_key(*table) && !fitted.tables.contains_key(*table);
        let mut left_out: Vec<String> = publication.tables.keys().filter(is_unfit).cloned().collect();
        if own != Some(&fitted) {
            left_out.extend(create(session, &fitted).await?);
        }
        if !left_out.is_empty() {
            let warning = format!(
                "the publication {} lacks {}, whose row filter or column list does not fit the loaded table",
                publication.name,
                some_names(&left_out)
            );
            warnings.push(warning.replace(char::is_control, "?"));
        }
    }
    Ok(warnings)
}

/// What the tenant's database has now. A lost or damaged database has nothing, because it must still be replaced.
async fn of_live(server: &Server, tenant: &TenantId) -> Result<Publishable, Error> {
    let read = async {
        let mut session = server.control(&server.database(tenant)).await?;
        quote_names(&mut session).await?;
        let found = publishable(&mut session).await?;
        let _ = session.close().await;
        Ok::<_, Error>(found)
    };
    match read.await {
        Err(error) if is_damage(&error) => Ok(Publishable::default()),
        result => result,
    }
}

async fn owner(server: &Server, publication: &Publication, is_in_place: bool) -> Result<Owner, Error> {
    if !is_in_place || tenant_of(&publication.owner).is_some() {
        return Ok(Owner::Tenant);
    }
    Ok(match is_usable(server, &publication.owner).await? {
        Some(true) => Owner::Same,
        Some(false) => Owner::Account,
        None => Owner::Tenant,
    })
}

async fn is_usable(server: &Server, role: &str) -> Result<Option<bool>, Error> {
    Ok(sqlx::query_scalar(IS_USABLE).bind(role).fetch_optional(server).await?)
}
