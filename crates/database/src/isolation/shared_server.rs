//! The isolation queries for a shared server, where most roles and databases do not belong to Reeve.
//!
//! A role or database is foreign if this Reeve cluster did not create it, even if it has a tenant's name.
//!
//! The queries find privileges that this cluster's tenants should not have. They also find foreign roles that can
//! access a tenant's database. Administrators are not reported.
//!
//! An adopted database admits its old logins until it is sealed. Only the rule F16 reports them.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::TenantId;
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};
use sqlx::PgConnection;

use super::shared_catalogs::{tenant_in, tenant_of};
use super::{AllowedObjects, found};
use crate::adoption;
use crate::error::Error;
use crate::server::Server;

/// Whether a row of `pg_roles` is an administrator. An administrator can reach any database, no matter which
/// privileges Reeve revokes. The administrator roles of RDS and Azure are matched by name, because their attributes do
/// not identify them. On RDS, the role `rds_replication` stands for the attribute `REPLICATION`.
macro_rules! is_administrator {
    () => {
        "(rolsuper OR rolcreaterole OR rolreplication OR rolname IN ('rds_superuser', 'azure_pg_admin') \
            OR oid IN (SELECT member FROM pg_auth_members WHERE roleid = to_regrole('rds_replication')::oid))"
    };
}

/// Whether the role with the OID `$role` is an old role of `$tenant`, and that tenant is not sealed or sealing has
/// spared the role.
macro_rules! is_old_role {
    ($role:literal, $tenant:literal) => {
        concat!(
            "(coalesce((",
            $tenant,
            ", ",
            $role,
            "::text) IN (TABLE poolers), false) OR coalesce(pg_has_role(",
            $role,
            ", (SELECT (formers ->> ",
            $tenant,
            ")::oid FROM unsealed), 'MEMBER'), false))"
        )
    };
}

/// Builds a query with the same parameters and row order as the queries in `shared_catalogs`. The column `tenant` is
/// set only for Reeve's own roles and databases. `unsealed` has one row, which maps each unsealed tenant to its role
/// `…_former`.
macro_rules! check_query {
    ($($part:expr),* $(,)?) => {
        concat!(
            "WITH roles (oid, name, ours, tenant, trusted) AS MATERIALIZED (
                SELECT oid, rolname, ours, CASE WHEN ours THEN ", tenant_of!("rolname"), " END,
                    rolname = ANY ($1) OR NOT ours AND ", is_administrator!(), "
                FROM (SELECT *, oid IN {our_roles} AS ours FROM pg_roles) AS r),
             dbs (oid, name, ours, tenant) AS MATERIALIZED (
                SELECT oid, datname, ours, CASE WHEN ours THEN ", tenant_in!("known_as"), " END
                FROM (SELECT oid, datname, known_as, oid IN {our_databases} AS ours FROM {databases} k) AS d),
             unsealed (formers) AS MATERIALIZED (
                SELECT jsonb_object_agg(tenant, former) FROM {adopted} a WHERE NOT is_sealed),
             poolers AS MATERIALIZED (SELECT tenant, unnest(a.poolers) FROM {adopted} a WHERE is_sealed),
             findings (tenant, subject) AS (", $($part),*, ")
             SELECT tenant, subject FROM (SELECT DISTINCT tenant, subject FROM findings) AS each
             WHERE ($3::text IS NULL OR tenant IS NULL OR tenant = $3) AND $2::text[] IS NOT NULL
             ORDER BY row_number() OVER (PARTITION BY tenant ORDER BY subject), tenant NULLS LAST LIMIT 2000"
        )
    };
}

pub(super) const CHECK_QUERIES: [(Rule, &str); 6] = [
    (
        Rule::Grant,
        check_query!(
            "WITH a AS MATERIALIZED (
                SELECT d.oid, d.datdba, g.grantee, g.privilege_type, g.is_grantable FROM pg_database d
                CROSS JOIN LATERAL aclexplode(coalesce(d.datacl, acldefault('d', d.datdba))) g
                WHERE d.datallowconn OR d.datacl IS NOT NULL OR d.datname !~ '_new_[0-9a-f]{16}$')
             SELECT CASE WHEN b.ours THEN b.tenant ELSE r.tenant END, format('database %s: %s to %s', b.name,
                a.privilege_type, CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE coalesce(r.name::text, 'a dropped role') END)
             FROM a JOIN dbs b ON b.oid = a.oid LEFT JOIN roles r ON r.oid = a.grantee
             WHERE a.grantee <> a.datdba AND r.trusted IS NOT true AND CASE WHEN b.ours
                THEN CASE WHEN r.tenant = b.tenant THEN a.is_grantable
                    ELSE NOT ", is_old_role!("r.oid", "b.tenant"), " END
                ELSE r.tenant IS NOT NULL AND b.name <> ALL ($2) END
             UNION ALL
             -- A database that is not Reeve's, but is owned by a tenant's role or has a tenant's name.
             SELECT coalesce(t.tenant, o.tenant), format('database %s: owned by %s', b.name, o.name)
             FROM dbs b JOIN pg_database d ON d.oid = b.oid JOIN roles o ON o.oid = d.datdba
             LEFT JOIN roles t ON t.name = b.name
             WHERE NOT b.ours AND coalesce(t.tenant, o.tenant) IS NOT NULL AND b.name <> ALL ($2)"
        ),
    ),
    (
        Rule::Membership,
        check_query!(
            // Checking direct memberships is enough. If a chain of memberships leads into or out of a tenant's roles,
            // then one direct membership in the chain does too.
            "SELECT coalesce(g.tenant, m.tenant), format('role %s: member of %s', m.name, g.name)
             FROM pg_auth_members c JOIN roles m ON m.oid = c.member JOIN roles g ON g.oid = c.roleid
             WHERE CASE
                WHEN NOT m.ours THEN NOT m.trusted AND (g.ours OR g.name = {account})
                    AND NOT (g.name ~ '^t_[0-9a-f]{12}(_(ddl|read|former))?$' AND ", is_old_role!("m.oid", "g.tenant"), ")
                -- The cluster's marker role is a member of all of the cluster's roles. The control roles that only a
                -- taken-over server has are members of none.
                WHEN m.tenant IS NULL THEN m.name IN ('ctl_replicator', 'ctl_dump', 'ctl_load', 'ctl_move', 'ctl_audit')
                    AND (m.name, g.name) <> ('ctl_dump', 'pg_read_all_data')
                WHEN g.ours AND g.name IN ('ctl_load', 'ctl_move') THEN m.name !~ '_new_[0-9a-f]{16}$'
                WHEN m.tenant IS DISTINCT FROM g.tenant THEN true
                ELSE m.name ~ '_(read|login|former)$'
                    OR g.name ~ '_former$' AND m.name !~ '_(ddl|mig|dump)$'
                    OR m.name ~ '_ro[0-9a-f]{12}$' AND g.name !~ '_(read|login)$'
                    OR m.name ~ '_rw[0-9a-f]{12}$' AND g.name !~ '^t_[0-9a-f]{12}(_login)?$'
                    OR g.name ~ '_login$' AND m.name !~ '_r[ow][0-9a-f]{12}$'
                    OR g.name ~ '_(dump|r[ow][0-9a-f]{12})$' AND m.name !~ '_dump$' END"
        ),
    ),
    (
        Rule::Attribute,
        check_query!(
            "SELECT NULL::text, format('role %s: has more than a control role needs', r.name)
             FROM roles r JOIN pg_roles a ON a.oid = r.oid
             WHERE r.ours AND r.tenant IS NULL
               AND (a.rolsuper OR a.rolcreaterole OR a.rolcreatedb
                    OR a.rolreplication AND r.name <> 'ctl_replicator' OR a.rolbypassrls AND r.name <> 'ctl_dump'
                    OR a.rolcanlogin AND r.name NOT IN ('ctl_replicator', 'ctl_dump'))"
        ),
    ),
    (
        Rule::Reference,
        check_query!(
            "SELECT coalesce(b.tenant, r.tenant), format('database %s: an object in %s refers to role %s', b.name, s.classid::regclass, r.name)
             FROM (SELECT DISTINCT dbid, classid, refobjid FROM pg_shdepend
                WHERE refclassid = 'pg_authid'::regclass AND ($3::text IS NULL
                    OR dbid = ANY (ARRAY(SELECT oid FROM dbs WHERE tenant = $3))
                    OR refobjid = ANY (ARRAY(SELECT oid FROM roles WHERE tenant = $3)))) s
             JOIN roles r ON r.oid = s.refobjid JOIN dbs b ON b.oid = s.dbid
             WHERE NOT r.trusted AND CASE
                -- An administrator's copy of an adopted database. Other rules report it if the tenant can connect.
                WHEN r.ours AND NOT b.ours AND r.tenant IN (SELECT tenant FROM {adopted} a)
                    AND EXISTS (SELECT FROM pg_shdepend c WHERE c.refclassid = 'pg_authid'::regclass
                        AND c.refobjid = to_regrole(r.tenant || '_ddl')::oid AND c.dbid = b.oid) THEN false
                WHEN r.ours THEN r.tenant <> coalesce(b.tenant, '') AND b.name <> ALL ($2)
                -- The role belongs to a tenant of another cluster.
                ELSE b.ours AND ", tenant_of!("r.name"), " IS NOT NULL END"
        ),
    ),
    (
        Rule::Session,
        check_query!(
            "SELECT coalesce(b.tenant, r.tenant), format('%s: is connected %s',
                coalesce('role ' || a.usename::text, 'a dropped role'),
                coalesce('to database ' || a.datname::text, 'for replication'))
             FROM pg_stat_activity a LEFT JOIN roles r ON r.oid = a.usesysid LEFT JOIN dbs b ON b.oid = a.datid
             WHERE a.backend_type IN ('client backend', 'walsender') AND a.state IS DISTINCT FROM 'starting'
               AND r.trusted IS NOT true AND CASE WHEN b.ours
                THEN (r.tenant = b.tenant) IS NOT true AND NOT ", is_old_role!("r.oid", "b.tenant"), "
                ELSE r.tenant IS NOT NULL AND coalesce(a.datname::text, '') <> ALL ($2) END"
        ),
    ),
    (
        Rule::Object,
        check_query!(
            "WITH a AS MATERIALIZED (
                SELECT 'tablespace ' || t.spcname AS what, g.grantee, g.privilege_type
                FROM pg_tablespace t CROSS JOIN LATERAL aclexplode(t.spcacl) g
                UNION ALL
                SELECT 'parameter ' || p.parname, g.grantee, g.privilege_type
                FROM pg_parameter_acl p CROSS JOIN LATERAL aclexplode(p.paracl) g)
             SELECT r.tenant, format('%s: %s to %s', a.what, a.privilege_type, r.name)
             FROM a JOIN roles r ON r.oid = a.grantee WHERE r.ours AND NOT r.trusted
             UNION ALL
             SELECT b.tenant, format('{slot}%s{in_database}%s', s.slot_name, b.name)
             FROM pg_replication_slots s JOIN dbs b ON b.oid = s.datoid
             WHERE b.ours AND starts_with(s.slot_name, 'reeve_')
             UNION ALL
             SELECT r.tenant, format('subscription %s: in database %s', s.subname, b.name)
             FROM pg_subscription s JOIN dbs b ON b.oid = s.subdbid JOIN roles r ON r.oid = s.subowner WHERE r.ours"
        ),
    ),
];

/// The names of the server's administrators.
const ADMINISTRATORS: &str =
    concat!("SELECT rolname::text FROM pg_roles WHERE oid NOT IN {our_roles} AND ", is_administrator!());

/// Lists the foreign databases to which `PUBLIC` can connect, except the databases in `$1`.
const OPEN_DATABASES: &str = "SELECT datname::text, quote_ident(datname) FROM pg_database \
    WHERE datallowconn AND oid NOT IN {our_databases} AND datname <> ALL ($1) \
    AND has_database_privilege('public', oid, 'CONNECT') ORDER BY 1";
/// The room for databases' names in the remedy of F14.
const OPEN_NAMES_BYTES_MAX: usize = 100;
/// The room for logins' names in the subject of F16.
const LOGIN_NAMES_BYTES_MAX: usize = 120;

/// The roles whose privileges and sessions are never reported as findings. These are the allowed roles and, on a
/// shared server, the administrators.
pub async fn trusted_roles(server: &Server, allowed: &AllowedObjects) -> Result<Vec<String>, Error> {
    let mut roles = allowed.all_roles(server);
    if server.is_shared() {
        let administrators: Vec<String> =
            sqlx::query_scalar(server.fill(ADMINISTRATORS)).fetch_all(server).await?;
        roles.extend(administrators);
    }
    Ok(roles)
}

/// Checks the isolation rule F14. It finds foreign databases that are open to `PUBLIC`, and therefore to the tenants'
/// logins.
pub(super) async fn open_databases(
    server: &Server,
    session: &mut PgConnection,
    allowed: &AllowedObjects,
) -> Result<Vec<ObservedFinding>, Error> {
    let mut left_out = allowed.databases.clone();
    left_out.extend(reserved_database(server.provider()).map(str::to_owned));
    let open: Vec<(String, String)> =
        sqlx::query_as(server.fill(OPEN_DATABASES)).bind(left_out).fetch_all(session).await?;
    Ok(finding_of_open(&open).into_iter().collect())
}

/// One finding for all open databases, each given by its name and its quoted name. The finding names as many of them as
/// fit into its remedy.
fn finding_of_open(open: &[(String, String)]) -> Option<ObservedFinding> {
    let ((first, first_quoted), others) = open.split_first()?;
    let (mut names, mut quoted, mut more) = (first.clone(), first_quoted.clone(), others.len());
    for (name, quoted_name) in others {
        if quoted.len() + quoted_name.len() > OPEN_NAMES_BYTES_MAX {
            break;
        }
        names += &format!(", {name}");
        quoted += &format!(", {quoted_name}");
        more -= 1;
    }
    let subject = match (others.len(), more) {
        (0, _) => format!("database {names}: tenants' logins may connect to it"),
        (_, 0) => format!("databases {names}: tenants' logins may connect to them"),
        _ => format!("databases {names} and {more} more: tenants' logins may connect to them"),
    };
    let remedy = format!(
        "grant CONNECT to each one's own users and run REVOKE CONNECT ON DATABASE {quoted} FROM PUBLIC, \
         or add to the agent's isolation.databases"
    );
    Some(found(Rule::ForeignDatabase, None, subject, remedy))
}

/// Checks the isolation rule F16. It reports the old logins of each adopted database that is not sealed.
pub(super) async fn old_logins(server: &Server) -> Result<Vec<ObservedFinding>, Error> {
    if !server.has_adopted() {
        return Ok(Vec::new());
    }
    let mut by_tenant: BTreeMap<TenantId, BTreeSet<String>> = BTreeMap::new();
    for login in adoption::old_logins(server).await? {
        by_tenant.entry(login.tenant).or_default().insert(login.role);
    }
    let finding = |(tenant, logins): (TenantId, BTreeSet<String>)| {
        let subject = format!("database {}: {} can connect", server.database(&tenant), name_logins(&logins));
        let remedy = "once the application uses the tenant's own login, run `reeve tenant seal`";
        found(Rule::OldLogin, Some(tenant), subject, remedy)
    };
    Ok(by_tenant.into_iter().map(finding).collect())
}

/// Names as many logins as fit into a finding's subject, and counts the others.
fn name_logins(logins: &BTreeSet<String>) -> String {
    let (mut named, mut bytes) = (Vec::new(), 0);
    for login in logins {
        bytes += login.len() + ", ".len();
        if bytes <= LOGIN_NAMES_BYTES_MAX {
            named.push(login.as_str());
        }
    }
    let names = named.join(", ");
    match (logins.len(), logins.len() - named.len()) {
        (1, _) => format!("the old login {names}"),
        (_, 0) => format!("the old logins {names}"),
        (_, more) => format!("the old logins {names} and {more} more"),
    }
}

/// The database that a cloud provider reserves for itself. The customer's roles cannot connect to it.
fn reserved_database(provider: &str) -> Option<&'static str> {
    match provider {
        "rds" | "aurora" => Some("rdsadmin"),
        "cloud-sql" => Some("cloudsqladmin"),
        "azure" => Some("azure_maintenance"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_finding_covers_all_old_logins_of_a_database() {
        let named = |count: u32| name_logins(&(0..count).map(|n| format!("report_{n:03}")).collect());
        assert_eq!(named(1), "the old login report_000");
        assert_eq!(named(2), "the old logins report_000, report_001");
        assert!(named(50).ends_with("report_009 and 40 more"), "{}", named(50));
    }

    #[test]
    fn one_finding_covers_all_open_databases() {
        let open: Vec<_> = (100..300).map(|n| (format!("Clinic {n}"), format!("\"Clinic {n}\""))).collect();
        assert_eq!(finding_of_open(&[]), None);
        let one = finding_of_open(&open[..1]).unwrap();
        assert_eq!(one.subject, "database Clinic 100: tenants' logins may connect to it");
        let all = finding_of_open(&open).unwrap();
        assert!(all.subject.contains("Clinic 106 and 193 more"), "{}", all.subject);
        assert!(all.detail.contains("\"Clinic 106\" FROM PUBLIC"), "{}", all.detail);
        assert!(all.detail.ends_with("isolation.databases"), "{}", all.detail);
    }
}
