//! Creates and drops a tenant's five roles: a group role, an owner role that owns the tenant's objects, a migration
//! role, and two logins. The application switches between the two logins at each password rotation.

use reeve_domain::TenantId;
use sqlx::Row;

use super::grants;
use crate::error::Error;
use crate::identifiers::{Ident, RoleSuffix, literal, quoted};
use crate::roles::joined;
use crate::server::{Server, Statement};
use crate::tenant::{Slot, TenantSpec};

const PLAIN: &str = "NOSUPERUSER NOCREATEDB NOCREATEROLE NOREPLICATION NOBYPASSRLS";
/// The SQLSTATEs after which dropping the roles is retried: a role has dependents, a role is in use, or privileges
/// were changed concurrently ("tuple concurrently updated").
const IN_USE: [&str; 3] = ["2BP01", "55006", "XX000"];
const DROPS_MAX: usize = 5;

/// Creates the roles in one transaction. The login in `slot` gets `verifier` as its password.
pub async fn create(server: &Server, tenant: &TenantSpec, slot: Slot, verifier: &str) -> Result<(), Error> {
    let group = Ident::of(&tenant.id).quoted();
    let role = |ending| Ident::role(&tenant.id, ending).quoted();
    let (ddl, a, b, mig) =
        (role(RoleSuffix::Ddl), role(RoleSuffix::A), role(RoleSuffix::B), role(RoleSuffix::Mig));
    let limit = tenant.connection_limit;

    let create = |name: &str, options: String| format!("CREATE ROLE {name} {}", joined(server, &options));
    let login = format!("NOLOGIN INHERIT {PLAIN} CONNECTION LIMIT {limit} IN ROLE {group}");

    let statements = [
        create(&group, format!("NOLOGIN {PLAIN}")),
        // Make the owner role a member of the group role. The owner role can then alter materialized views that the
        // group role owns.
        create(&ddl, format!("NOLOGIN INHERIT {PLAIN} IN ROLE {group}")),
        create(&a, login.clone()),
        create(&b, login),
        create(&mig, format!("NOLOGIN INHERIT {PLAIN} CONNECTION LIMIT 2 IN ROLE {group}, {ddl}")),
        acts_as_owner(&tenant.id),
        format!("ALTER ROLE {} LOGIN PASSWORD {}", role(slot.ending()), literal(verifier)),
        format!("COMMENT ON ROLE {group} IS {}", literal(&mark(tenant))),
    ];
    server.in_one_transaction("postgres", &statements).await?;
    match are_current(server, tenant).await? {
        true => Ok(()),
        false => Err(Error::retry("ROLES", "the tenant's roles were just created, but are missing")),
    }
}

/// The statements with which a rotation enables the login in `slot`. They also remove any settings from when this
/// login was last active.
pub fn enable_login(server: &Server, tenant: &TenantSpec, slot: Slot, verifier: &str) -> [Statement; 3] {
    let name = Ident::role(&tenant.id, slot.ending()).quoted();
    [
        format!("ALTER ROLE {name} RESET ALL"),
        format!("ALTER ROLE {name} IN DATABASE {} RESET ALL", quoted(&server.database(&tenant.id))),
        format!(
            "ALTER ROLE {name} LOGIN PASSWORD {} CONNECTION LIMIT {} VALID UNTIL 'infinity'",
            literal(verifier),
            tenant.connection_limit
        ),
    ]
}

/// A statement that makes the migration role act as the owner role. The objects that migrations create then belong to
/// the owner role.
pub fn acts_as_owner(tenant: &TenantId) -> Statement {
    format!(
        "ALTER ROLE {} SET role = {}",
        Ident::role(tenant, RoleSuffix::Mig).quoted(),
        literal(Ident::role(tenant, RoleSuffix::Ddl).as_str())
    )
}

/// Drops the roles, and returns how many there were. Fails while they own anything. The record of an adoption is
/// dropped with the roles, so `server` forgets the adopted name.
pub async fn remove(server: &Server, tenant: &TenantId) -> Result<usize, Error> {
    let dropped = drop_all(server, tenant).await?;
    server.note_adopted(tenant, None);
    Ok(dropped)
}

async fn drop_all(server: &Server, tenant: &TenantId) -> Result<usize, Error> {
    let roles = existing(server, tenant).await?;
    if roles.is_empty() {
        return Ok(0);
    }
    // Refuse if the roles own objects elsewhere: an operator may have kept the tenant's data under another name.
    own_nothing_elsewhere(server, tenant).await?;
    let ordered = own(tenant).into_iter().map(|role| role.as_str().to_owned());
    let personal = roles.iter().filter(|role| Ident::is_for_logins(role)).cloned();
    let ordered: Vec<String> = personal.chain(ordered.filter(|role| roles.contains(role))).collect();
    // Revoke privileges only once the tenant's database is gone. `DROP OWNED` would otherwise drop the tenant's
    // objects.
    let is_alone = !super::exists(server, tenant).await?;
    let mut naming = Vec::new();
    for tried in 0..DROPS_MAX {
        if is_alone {
            // Find the other tenants' databases that grant privileges to the roles. If there are none right now, keep
            // the list from the previous attempt, because those tenants may grant the privileges again at any moment.
            let now = grants::databases(server, &ordered).await?;
            naming = if now.is_empty() { naming } else { now };
            // Rotate the list, so that each attempt has a different database last. Only the last database is safe
            // from a new grant, because its privileges are revoked in the same transaction that drops the roles.
            let index = tried % naming.len().max(1);
            naming.rotate_left(index);
        }
        match drop_with_grants(server, &ordered, &naming, tried > 0).await {
            // Another tenant has again granted something to the roles, or a session still uses one of the roles.
            Err(error) if IN_USE.contains(&error.code()) => {}
            dropped => return dropped.map(|()| roles.len()),
        }
    }
    let named = naming.iter().map(|database| {
        format!("; database {database} refers to the role, so revoke the role's privileges there")
    });
    let why = format!("a role is still in use{}", named.collect::<String>());
    Err(Error::retry(IN_USE[0], why))
}

/// Revokes the roles' privileges in each database of `naming`, and drops the roles. The drop shares a transaction with
/// the revocation in the last database, so that no new grant there comes in between.
async fn drop_with_grants(
    server: &Server,
    roles: &[String],
    naming: &[String],
    is_again: bool,
) -> Result<(), Error> {
    let drops = roles.iter().map(|role| format!("DROP ROLE IF EXISTS {}", quoted(role)));
    let Some((last, others)) = naming.split_last() else {
        return server.execute_ending_blockers("postgres", &drops.collect::<Vec<_>>()).await;
    };
    let mut statements = Vec::new();
    if is_again {
        statements.extend(grants::lock_privileges(server));
    }
    statements.extend(grants::revocations(server, roles));
    for database in others {
        grants::revoke_in(server, database, &statements).await?;
    }
    statements.extend(drops);
    grants::revoke_in(server, last, &statements).await
}

/// Fails if the tenant's roles own another database, or objects in another database. An operator may have restored such
/// data on purpose.
///
/// Default privileges do not count, because they are dropped with their role. Large objects on a shared server do not
/// count either, because a tenant can create them in any database that is open to `PUBLIC`. They do count in an adopted
/// database that was given back.
pub async fn own_nothing_elsewhere(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    let existing_names = existing(server, tenant).await?;
    let owned: Vec<String> = sqlx::query_scalar(server.fill(
        "SELECT DISTINCT CASE s.dbid WHEN 0 THEN pg_describe_object(s.classid, s.objid, 0) \
            ELSE 'objects in database ' || d.datname END \
         FROM pg_shdepend s LEFT JOIN {databases} d ON d.oid = s.dbid \
         WHERE s.refclassid = 'pg_authid'::regclass AND s.deptype = 'o' \
         AND s.classid <> 'pg_default_acl'::regclass AND s.refobjid IN (SELECT oid FROM pg_roles WHERE rolname::text = ANY ($1)) \
         AND NOT ($3 AND s.classid = 'pg_largeobject'::regclass AND d.datname <> $4) \
         AND d.known_as IS DISTINCT FROM $2 AND coalesce(d.datname, '') !~ ('^' || $2 || '_(new|old)_[0-9a-f]{16}$') \
         AND NOT (s.classid = 'pg_database'::regclass \
            AND s.objid IN (SELECT oid FROM pg_database WHERE datname = $2)) ORDER BY 1",
    ))
    .bind(&existing_names)
    .bind(tenant.as_str())
    .bind(server.is_shared())
    .bind(server.database(tenant))
    .fetch_all(server)
    .await?;
    let remedy = match server.is_shared() {
        true => format!("; there, run REASSIGN OWNED BY {} TO another role", existing_names.join(", ")),
        false => String::new(),
    };
    match owned.is_empty() {
        true => Ok(()),
        false => Err(Error::permanent(
            "OWNS",
            format!("its roles own objects outside its database: {}{remedy}", owned.join(", ")),
        )),
    }
}

/// The tenant's five roles. Each role comes before the roles of which it is a member.
fn own(tenant: &TenantId) -> Vec<Ident> {
    let mut roles: Vec<Ident> = [RoleSuffix::Mig, RoleSuffix::A, RoleSuffix::B, RoleSuffix::Ddl]
        .into_iter()
        .map(|e| Ident::role(tenant, e))
        .collect();
    roles.push(Ident::of(tenant));
    roles
}

/// The tenant's roles that exist and belong to this cluster.
pub async fn existing(server: &Server, tenant: &TenantId) -> Result<Vec<String>, Error> {
    let query = "SELECT rolname::text FROM pg_roles WHERE (rolname = $1 OR rolname LIKE $2) AND oid IN {our_roles} ORDER BY 1";
    let rows = sqlx::query(server.fill(query))
        .bind(tenant.to_string())
        .bind(format!("{}\\_%", tenant.as_str().replace('_', "\\_")))
        .fetch_all(server)
        .await?;
    rows.iter().map(|row| row.try_get(0).map_err(Error::from)).collect()
}

fn mark(tenant: &TenantSpec) -> String {
    format!("reeve roles, credential {}", tenant.credential_version)
}

/// Whether all five roles exist, and were created for this version of the credential.
pub async fn are_current(server: &Server, tenant: &TenantSpec) -> Result<bool, Error> {
    let marked: i64 = sqlx::query_scalar(
        // The comment's other lines list the tenant's publications.
        "SELECT count(*) FROM pg_roles r \
         WHERE r.rolname = $1 AND split_part(shobj_description(r.oid, 'pg_authid'), chr(10), 1) = $2",
    )
    .bind(tenant.id.as_str())
    .bind(mark(tenant))
    .fetch_one(server)
    .await?;
    let mut roles = existing(server, &tenant.id).await?;
    roles.retain(|role| !Ident::is_for_logins(role));
    Ok(marked == 1 && roles.len() == RoleSuffix::ALL.len() + 1)
}
