//! Repairs findings of the isolation rule F1: database ownership, and privileges on databases and system catalogs.

use crate::hosting::Hosting;
use reeve_database::identifiers::{Ident, RoleSuffix, quoted};
use reeve_database::isolation::{AllowedObjects, rights_to_revoke, trusted_roles};
use reeve_database::online::closing;
use reeve_database::provision::{CANARY, database_grants};
use reeve_database::{Error, Server, Statement};
use reeve_domain::TenantId;

/// The common databases, which belong to no tenant, and their owners.
const COMMON: [(&str, &str); 4] = [
    ("postgres", "ctl_agent"),
    ("template0", "ctl_agent"),
    ("template1", "ctl_agent"),
    (CANARY, "ctl_owner"),
];
/// Lists the wrong grants on database `$1`: grants to roles outside its tenant, and grants with a grant option. `$2`:
/// exempt roles. `$3`: the roles of its tenant. A null grantee means `PUBLIC`.
const GRANTS: &str = "SELECT DISTINCT r.rolname::text, a.is_grantable FROM pg_database d \
    CROSS JOIN LATERAL aclexplode(coalesce(d.datacl, acldefault('d', d.datdba))) a \
    LEFT JOIN pg_roles r ON r.oid = a.grantee \
    WHERE d.datname = $1 AND d.oid IN {our_databases} AND a.grantee <> d.datdba AND (a.grantee = 0 OR r.rolname IS NOT NULL) \
    AND (r.rolname IS NULL OR r.rolname <> ALL ($2)) \
    AND a.grantee::text NOT IN (SELECT unnest(poolers) FROM {adopted} p WHERE p.datname = $1) \
    AND (a.is_grantable OR coalesce(r.rolname <> ALL ($3), true))";

/// Repairs the owners and privileges of the common databases.
pub(super) async fn of_instance(hosting: &Hosting, allowed: &AllowedObjects) -> Result<bool, Error> {
    let mut changed = restore_common_owners(hosting).await?;
    for database in ["postgres", "template1", CANARY] {
        changed |= revoke(hosting, allowed, database).await?;
    }
    Ok(changed)
}

/// Repairs the owner and privileges of a tenant's database, and the privileges on its catalogs. Also restores the
/// owners of the common databases, because one of the tenant's roles may have become their owner.
pub(super) async fn of_tenant(
    hosting: &Hosting,
    allowed: &AllowedObjects,
    tenant: &TenantId,
) -> Result<bool, Error> {
    // On a shared server, Reeve recognizes its databases by their owner, so never change an owner there.
    if hosting.server().is_shared() {
        return revoke(hosting, allowed, &hosting.server().database(tenant)).await;
    }
    let mut changed = restore_common_owners(hosting).await?;
    changed |= revoke(hosting, allowed, tenant.as_str()).await?;
    // If the tenant has no HBA rules, this server does not serve it. An operator may have restored the database here
    // on purpose, so leave the owner and the catalogs unchanged.
    if !hosting.has_rules(tenant) {
        return Ok(changed);
    }
    // When a database changes owner, the former owner also loses its other privileges. So grant the tenant's
    // privileges again.
    let mut rights = database_grants(tenant);
    rights.push(closing::keep_closed(tenant));
    changed |= restore_owner(hosting, tenant.as_str(), "ctl_owner", rights).await?;
    let inside = rights_to_revoke(hosting.server(), tenant).await?;
    if !inside.is_empty() {
        hosting.server().in_one_transaction(tenant.as_str(), &inside).await?;
        changed = true;
    }
    Ok(changed)
}

async fn restore_common_owners(hosting: &Hosting) -> Result<bool, Error> {
    let mut changed = false;
    for (database, owner) in COMMON {
        changed |= restore_owner(hosting, database, owner, Vec::new()).await?;
    }
    Ok(changed)
}

/// If `owner` does not own the database, makes it the owner and then runs the statements in `rights`.
async fn restore_owner(
    hosting: &Hosting,
    database: &str,
    owner: &str,
    rights: Vec<Statement>,
) -> Result<bool, Error> {
    let wrong_owners: i64 = sqlx::query_scalar(
        "SELECT count(*) FROM pg_database WHERE datname = $1 AND pg_get_userbyid(datdba) <> $2",
    )
    .bind(database)
    .bind(owner)
    .fetch_one(hosting.server())
    .await?;
    if wrong_owners == 0 {
        return Ok(false);
    }
    let mut statements = vec![format!("ALTER DATABASE {} OWNER TO {}", quoted(database), quoted(owner))];
    statements.extend(rights);
    hosting.server().in_one_transaction("postgres", &statements).await?;
    Ok(true)
}

pub(super) async fn revoke(
    hosting: &Hosting,
    allowed: &AllowedObjects,
    database: &str,
) -> Result<bool, Error> {
    let open = grants(hosting, allowed, database).await?;
    if open.is_empty() {
        return Ok(false);
    }
    let name = quoted(database);
    // Revoke grant options first, with CASCADE, to remove the privileges that a grantee has passed on to other roles.
    // Only that grantee could revoke those privileges directly.
    let mut statements: Vec<Statement> = Vec::new();
    for (role, _) in open.iter().filter(|(_, grantable)| *grantable) {
        let from = grantee(role.as_deref());
        statements
            .push(format!("REVOKE GRANT OPTION FOR ALL PRIVILEGES ON DATABASE {name} FROM {from} CASCADE"));
    }
    let own = own_roles(hosting.server(), database);
    for (role, _) in open.iter().filter(|(role, _)| role.as_ref().is_none_or(|role| !own.contains(role))) {
        let from = grantee(role.as_deref());
        statements.push(format!("REVOKE ALL ON DATABASE {name} FROM {from} CASCADE"));
    }
    let server = hosting.server();
    if server.is_shared() {
        // Run the statements directly. `in_one_transaction` refuses a script that names another cluster's tenant, and a
        // grantee here may be such a tenant. Skipping that check is safe: the statements change only Reeve's database.
        let script = format!("SET LOCAL lock_timeout = '1500ms'; {}", statements.join("; "));
        sqlx::raw_sql(sqlx::AssertSqlSafe(script)).execute(server).await?;
    } else {
        server.in_one_transaction("postgres", &statements).await?;
    }
    match grants(hosting, allowed, database).await?.is_empty() {
        true => Ok(true),
        false => {
            Err(Error::retry("GRANT", format!("{database} still has privileges that other roles granted")))
        }
    }
}

async fn grants(
    hosting: &Hosting,
    allowed: &AllowedObjects,
    database: &str,
) -> Result<Vec<(Option<String>, bool)>, Error> {
    let mut exempt = trusted_roles(hosting.server(), allowed).await?;
    exempt.push(hosting.server().dump_role(database));
    Ok(sqlx::query_as(hosting.server().fill(GRANTS))
        .bind(database)
        .bind(exempt)
        .bind(own_roles(hosting.server(), database))
        .fetch_all(hosting.server())
        .await?)
}

fn grantee(role: Option<&str>) -> String {
    role.map_or_else(|| "PUBLIC".to_owned(), quoted)
}

/// The roles of the database's tenant. Such a role keeps its privileges, and loses only grant options.
fn own_roles(server: &Server, database: &str) -> Vec<String> {
    let Some(tenant) = server.tenant_served_from(database) else {
        return Vec::new();
    };
    let mut own = RoleSuffix::ALL.map(|ending| Ident::role(&tenant, ending)).to_vec();
    own.extend([Ident::of(&tenant), Ident::reader(&tenant)]);
    own.extend(server.is_adopted(&tenant).then(|| Ident::former(&tenant)));
    own.iter().map(|role| role.as_str().to_owned()).collect()
}
