//! Admits a tenant to its database on a shared server by granting the privilege `CONNECT`.
//!
//! The tenant's group role and reader role have `CONNECT` only while the tenant is admitted. So does the role
//! `…_former`, through which an adopted database's old logins connect. The logins for migrations, restores and dumps
//! are granted `CONNECT` separately, and so are old logins that do not inherit from that role. Revoking `CONNECT` does not end open sessions.
//!
//! On a taken-over server, a tenant has `CONNECT` as long as it is in service. Only the HBA rules refuse it while it is
//! suspended.

use std::collections::BTreeMap;

use reeve_domain::TenantId;

use crate::error::Error;
use crate::server::adopted;
use crate::server::{Server, Statement};

/// The comment on the migration role of a tenant that is in service on an external server.
pub const IN_SERVICE: &str = "reeve: in service";

/// Returns two booleans: whether all of the tenant's roles can connect, and whether at least one role can. Both are
/// null if the database or the roles do not exist.
const STATE: &str = "SELECT bool_and(can), bool_or(can) FROM {databases} d, pg_roles r, \
        has_database_privilege(r.oid, d.oid, 'CONNECT') AS can \
    WHERE d.known_as = $1 AND d.oid IN {our_databases} \
        AND r.rolname = ANY (ARRAY[$1, $1 || '_a', $1 || '_b', $1 || '_read', $1 || '_former']::name[])";
const ALL: &str = "SELECT known_as::text, coalesce(has_database_privilege(r.oid, d.oid, 'CONNECT'), false) \
    FROM {databases} d LEFT JOIN pg_roles r ON r.rolname = d.known_as WHERE d.oid IN {our_databases}";
/// Selects an old login that can connect to the database of tenant `$1`. Superusers and the agent's account have the
/// owner role's privileges, so nothing can refuse them.
const OPEN_TO_OLD_LOGIN: &str = "SELECT min(r.rolname::text) FROM {databases} d, pg_roles r \
    WHERE d.known_as = $1 AND d.oid IN {our_databases} AND r.rolcanlogin AND r.oid NOT IN {our_roles} \
        AND pg_has_role(r.oid, to_regrole($1 || '_former')::oid, 'MEMBER') \
        AND NOT pg_has_role(r.oid, d.datdba, 'USAGE') AND has_database_privilege(r.oid, d.oid, 'CONNECT')";

/// Opens or closes the tenant's database for its logins, and returns whether that changed anything.
/// A database that does not exist counts as closed.
pub async fn set(server: &Server, tenant: &TenantId, is_open: bool) -> Result<bool, Error> {
    let has_changed = grant_or_revoke(server, tenant, is_open).await?;
    if !is_open && server.is_adopted(tenant) {
        verify_old_logins_refused(server, tenant).await?;
    }
    Ok(has_changed)
}

async fn grant_or_revoke(server: &Server, tenant: &TenantId, is_open: bool) -> Result<bool, Error> {
    if is_so(server, tenant, is_open).await? {
        return Ok(false);
    }
    if is_open {
        adopted::refuse_foreign_database(server, tenant).await?;
    }
    let statements = [lock(tenant), change(tenant, &oid_of(server, tenant), &is_open.to_string())];
    server.execute_ending_blockers("postgres", &statements).await?;
    let database = server.database(tenant);
    // Check the result, because a GRANT or REVOKE that has no effect raises only a warning.
    match (is_so(server, tenant, is_open).await?, is_open) {
        (true, _) => Ok(true),
        (false, true) => Err(Error::permanent(
            "ADMISSION",
            format!(
                "cannot allow the tenant's logins to connect: database {database} or one of its roles is missing or \
                 was changed"
            ),
        )),
        (false, false) => Err(Error::permanent(
            "ADMISSION",
            format!(
                "the tenant's logins can still connect to database {database}, through a privilege or a role that \
                 Reeve did not grant; revoke it on the server"
            ),
        )),
    }
}

async fn verify_old_logins_refused(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    let query = sqlx::query_scalar(server.fill(OPEN_TO_OLD_LOGIN)).bind(tenant.as_str());
    let login: Option<String> = query.fetch_one(server).await?;
    let Some(login) = login else {
        return Ok(());
    };
    let why = format!(
        "the old login {login} can still connect to database {}, through a privilege or a role that Reeve did not \
         grant; revoke it on the server",
        server.database(tenant)
    );
    Err(Error::permanent("ADMISSION", why))
}

/// For each tenant that has a database, whether the tenant is admitted.
/// The result omits the shadow database, which is a scratch database built from a channel's migration files.
pub async fn all(server: &Server) -> Result<BTreeMap<TenantId, bool>, Error> {
    let rows: Vec<(String, bool)> = sqlx::query_as(server.fill(ALL)).fetch_all(server).await?;
    let shadow = server.shadow_id();
    let parse = |(name, is_open): (String, bool)| Some((TenantId::parse(&name).ok()?, is_open));
    let tenants = rows.into_iter().filter_map(parse);
    Ok(tenants.filter(|(id, _)| *id != shadow).collect())
}

/// Returns statements that copy the tenant's `CONNECT` privilege from the database `from` to the database `to`, and
/// then revoke the privilege on `from`. Returns no statements if the server is not shared.
///
/// The statements refer to the databases by OID, so they may run before or after any renames in their transaction.
pub async fn copy_statements(
    server: &Server,
    tenant: &TenantId,
    from: &str,
    to: &str,
) -> Result<Vec<Statement>, Error> {
    if !server.is_shared() {
        return Ok(Vec::new());
    }
    let mut oids = Vec::new();
    for name in [from, to] {
        let query = "SELECT oid::bigint FROM pg_database WHERE datname = $1 AND oid IN {our_databases}";
        let query = sqlx::query_scalar(server.fill(query)).bind(name);
        let oid: Option<i64> = query.fetch_optional(server).await?;
        oids.push(format!("{}::oid", oid.unwrap_or(0)));
    }
    let (from, to) = (&oids[0], &oids[1]);
    Ok(vec![lock(tenant), change(tenant, to, &is_admitted(tenant, from)), change(tenant, from, "false")])
}

/// Gives a new reader role or old login `CONNECT` exactly if the tenant is currently admitted. Run [`lock`] first.
///
/// It never refuses the old logins, because they can connect during an adoption, before the tenant can.
pub(crate) fn follow(server: &Server, tenant: &TenantId) -> Statement {
    let database = oid_of(server, tenant);
    change_roles(tenant, &database, &is_admitted(tenant, &database), "is_open")
}

/// An SQL expression for the OID of the tenant's database. It is null unless that database belongs to this cluster. It
/// does not contain an adopted name, so it is safe inside a dollar-quoted block.
pub(crate) fn oid_of(server: &Server, tenant: &TenantId) -> String {
    let query =
        "(SELECT d.oid FROM {databases} d WHERE d.known_as = '$tenant' AND d.oid IN {our_databases} LIMIT 1)";
    server.fill(&query.replace("$tenant", tenant.as_str())).0
}

/// A statement that takes an advisory lock, to serialise changes to a tenant's database privileges and roles. Without
/// the lock, one of two concurrent changes would fail. Run the statement in the database `postgres`.
pub(crate) fn lock(tenant: &TenantId) -> Statement {
    format!("SELECT pg_advisory_xact_lock(hashtextextended('{tenant}', 0))")
}

async fn is_so(server: &Server, tenant: &TenantId, is_open: bool) -> Result<bool, Error> {
    let query = sqlx::query_as(server.fill(STATE)).bind(tenant.as_str());
    let (all, any): (Option<bool>, Option<bool>) = query.fetch_one(server).await?;
    Ok(match is_open {
        true => all == Some(true),
        false => any != Some(true),
    })
}

/// An SQL expression for whether the tenant can connect. `database` is an SQL expression for an OID.
fn is_admitted(tenant: &TenantId, database: &str) -> String {
    format!("coalesce(has_database_privilege(to_regrole('{tenant}')::oid, {database}, 'CONNECT'), false)")
}

/// A statement that grants or revokes `CONNECT`. `database` and `is_open` are SQL expressions. The statement does
/// nothing if the database does not exist.
pub(crate) fn change(tenant: &TenantId, database: &str, is_open: &str) -> Statement {
    change_roles(tenant, database, is_open, "true")
}

/// Like [`change`]. The old logins are left alone unless the SQL expression `with_old_logins` is true.
fn change_roles(tenant: &TenantId, database: &str, is_open: &str, with_old_logins: &str) -> Statement {
    format!(
        "DO $reeve$ DECLARE
            is_open boolean := {is_open};
            former oid := CASE WHEN {with_old_logins} THEN to_regrole('{tenant}_former') END;
            target text := (SELECT quote_ident(datname) FROM pg_database WHERE oid = {database});
            roles text := (SELECT string_agg(quote_ident(rolname), ', ') FROM pg_roles
                WHERE rolname IN ('{tenant}', '{tenant}_read') OR oid = former
                    OR NOT is_open AND rolname IN ('{tenant}_a', '{tenant}_b')
                    OR NOT rolinherit AND oid IN (SELECT member FROM pg_auth_members WHERE roleid = former)
                        AND NOT pg_has_role(oid, former, 'USAGE'));
        BEGIN
            IF target IS NULL OR roles IS NULL THEN RETURN; END IF;
            EXECUTE format(CASE WHEN is_open THEN 'GRANT CONNECT ON DATABASE %s TO %s'
                ELSE 'REVOKE CONNECT ON DATABASE %s FROM PUBLIC, %s' END, target, roles);
        END $reeve$"
    )
}
