//! Checks instance-wide state: database privileges, roles, sessions, settings and tablespaces.

use reeve_domain::machine::frozen_text::{ORPHANED, ORPHANED_DATABASE};
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};
use sqlx::postgres::PgArguments;
use sqlx::{Arguments, PgConnection};

use super::{AllowedObjects, CheckTarget, found, shared_server, streams, tenant};
use crate::error::Error;
use crate::server::Server;
use crate::server::capabilities::Capability;

/// SQL that extracts the tenant's ID from a role's name. The name is reliable, because only Reeve creates roles and it
/// always uses this pattern. The pattern captures nothing, because that is ten times slower than matching.
macro_rules! tenant_of {
    ($role:literal) => {
        concat!(
            "CASE WHEN ", $role,
            " ~ '^t_[0-9a-f]{12}(?:_(?:a|b|ddl|mig|read|login|r[ow][0-9a-f]{12}|new_[0-9a-f]{16}{or_dump}{or_former}))?$' \
             THEN left(", $role, ", 14) END"
        )
    };
}
/// SQL that extracts the tenant's ID from a database's name. It also matches a side database, whose name is the
/// tenant's ID with a `_new_…` or `_old_…` suffix. To match an adopted database too, pass `known_as` of `{databases}`.
macro_rules! tenant_in {
    ($database:literal) => {
        concat!(
            "CASE WHEN ",
            $database,
            " ~ '^t_[0-9a-f]{12}(?:_(?:new|old)_[0-9a-f]{16})?$' THEN left(",
            $database,
            ", 14) END"
        )
    };
}
pub(super) use {tenant_in, tenant_of};

/// Selects the OIDs of the roles and databases that a check of the tenant `$1` is about: all but the other tenants'
/// databases and their usual roles. The queries start from these objects, so that their cost barely depends on the
/// other tenants. The roles are matched without a regular expression, which would take most of the check's time.
const SCOPE: &str = "WITH others (oid, name) AS MATERIALIZED (
        SELECT oid, known_as::text FROM {databases} d WHERE known_as <> $1 AND known_as ~ '^t_[0-9a-f]{12}$')
    SELECT ARRAY(SELECT oid::bigint FROM pg_roles WHERE left(rolname, 14) NOT IN (SELECT name FROM others)
            OR substr(rolname, 15) NOT IN ('', '_a', '_b', '_ddl', '_mig')),
        ARRAY(SELECT oid::bigint FROM pg_database WHERE oid NOT IN (SELECT oid FROM others))";
/// SQL that is true if the check is about the role with this OID.
macro_rules! checks_role {
    ($oid:literal) => {
        concat!("($4::bigint[] IS NULL OR ", $oid, " = ANY ($4::oid[]))")
    };
}
/// SQL that is true if the check is about the database with this OID.
macro_rules! checks_database {
    ($oid:literal) => {
        concat!("($5::bigint[] IS NULL OR ", $oid, " = ANY ($5::oid[]))")
    };
}

/// Builds a query that returns a bounded number of distinct (tenant, subject) rows. The tenants' rows are interleaved,
/// so that one tenant's findings cannot crowd out another's. `$1`: allowed roles. `$2`: allowed databases. `$3`: the
/// one tenant to check, or NULL for all. `$4` and `$5`: its [`SCOPE`], or NULL.
///
/// The CTEs `roles` and `dbs` are not materialized, so the tenant's ID is extracted only for rows that a join keeps.
/// That does not hold for the optional side of an outer join. `checked_roles` and `checked_dbs` are materialized, so
/// that the planner cannot test a regular expression before it tests the scope.
macro_rules! check_query {
    ($($part:expr),* $(,)?) => {
        concat!(
            "WITH RECURSIVE roles (oid, name, tenant) AS NOT MATERIALIZED (
                SELECT oid, rolname, ", tenant_of!("rolname"), " FROM {roles}),
             dbs (oid, name, tenant) AS NOT MATERIALIZED (
                SELECT oid, datname, ", tenant_in!("datname"), " FROM pg_database),
             checked_roles AS MATERIALIZED (SELECT * FROM {roles} WHERE ", checks_role!("oid"), "),
             checked_dbs AS MATERIALIZED (SELECT * FROM dbs WHERE ", checks_database!("oid"), "),
             findings (tenant, subject) AS (", $($part),*, ")
             SELECT tenant, subject FROM (SELECT DISTINCT tenant, subject FROM findings) AS each
             WHERE ($3::text IS NULL OR tenant IS NULL OR tenant = $3){of_our_tenants}
             ORDER BY row_number() OVER (PARTITION BY tenant ORDER BY subject), tenant NULLS LAST LIMIT 2000"
        )
    };
}

const CHECK_QUERIES: [(Rule, &str); 11] = [
    (
        Rule::Grant,
        check_query!(
            // Materialize the privileges first. Otherwise the planner may scan the roles once for each database.
            "WITH a AS MATERIALIZED (
                SELECT d.oid, d.datdba, g.grantee, g.privilege_type, g.is_grantable FROM pg_database d JOIN checked_dbs USING (oid)
                CROSS JOIN LATERAL aclexplode(coalesce(d.datacl, acldefault('d', d.datdba))) g
                -- Skip a side database that is still being created: it is closed, and has no privileges yet.
                WHERE d.datallowconn OR d.datacl IS NOT NULL OR d.datname !~ '_new_[0-9a-f]{16}$')
             SELECT b.tenant, format('database %s: %s to %s', b.name, a.privilege_type,
                       CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE coalesce(r.rolname::text, 'a dropped role') END)
             FROM a JOIN checked_dbs b ON b.oid = a.oid LEFT JOIN {roles} r ON r.oid = a.grantee
             WHERE b.name <> 'template0' AND a.grantee <> a.datdba
               AND (a.grantee = 0 OR a.is_grantable OR ", tenant_of!("r.rolname"), " IS DISTINCT FROM coalesce(b.tenant, b.name::text))
               AND (r.rolname IS NULL OR r.rolname <> ALL ($1))
             UNION ALL
             SELECT coalesce(b.tenant, o.tenant), format('database %s: owned by %s', b.name, o.name)
             FROM checked_dbs b JOIN pg_database d ON d.oid = b.oid JOIN roles o ON o.oid = d.datdba
             WHERE o.name <> CASE WHEN b.name IN ('postgres', 'template0', 'template1') THEN {account}
                ELSE 'ctl_owner' END AND b.name <> ALL ($2)"
        ),
    ),
    (
        Rule::Membership,
        check_query!(
            "WITH RECURSIVE c (m, g) AS (
                SELECT member, roleid FROM pg_auth_members WHERE ", checks_role!("roleid"), "
                UNION SELECT a.member, c.g FROM c JOIN pg_auth_members a ON a.roleid = c.m)
             SELECT coalesce(g.tenant, m.tenant), format('role %s: member of %s', m.name, g.name)
             FROM c JOIN roles m ON m.oid = c.m{unless_joined} JOIN roles g ON g.oid = c.g
             WHERE m.tenant IS DISTINCT FROM g.tenant AND (m.name <> ALL ($1) OR m.name IN ('ctl_replicator', 'ctl_dump', 'ctl_load', 'ctl_move', 'ctl_audit'))
                    AND (m.name, g.name) <> ('ctl_dump', 'pg_read_all_data')
                    AND NOT (g.name IN ('ctl_load', 'ctl_move') AND m.name ~ '^t_[0-9a-f]{12}_new_[0-9a-f]{16}$')
                OR g.name IN ('ctl_replicator', 'ctl_dump', 'ctl_audit')
                OR m.name ~ '^t_[0-9a-f]{12}_(read|login)$'
                OR m.name ~ '^t_[0-9a-f]{12}_ro[0-9a-f]{12}$' AND g.name !~ '_(read|login)$'
                OR m.name ~ '^t_[0-9a-f]{12}_rw[0-9a-f]{12}$' AND g.name !~ '^t_[0-9a-f]{12}(_login)?$'
                OR g.name ~ '^t_[0-9a-f]{12}_login$' AND m.name !~ '_r[ow][0-9a-f]{12}$'
                OR g.name ~ '^t_[0-9a-f]{12}_r[ow][0-9a-f]{12}$'"
        ),
    ),
    (
        Rule::Login,
        check_query!(
            "SELECT left(rolname, 14), format('role %s: can log in, %s', rolname,
                CASE WHEN rolname ~ '_(read|login|former)$' THEN 'but should not' ELSE 'and does not expire' END)
             FROM checked_roles
             WHERE rolcanlogin AND (rolname ~ '^t_[0-9a-f]{12}_(read|login{or_former})$'
                OR rolname ~ '^t_[0-9a-f]{12}_r[ow][0-9a-f]{12}$' AND NOT coalesce(isfinite(rolvaliduntil), false))"
        ),
    ),
    (
        Rule::Attribute,
        check_query!(
            "SELECT ", tenant_of!("rolname"), ",
                format('role %s: %s', rolname, concat_ws(' ',
                    CASE WHEN rolsuper THEN 'SUPERUSER' END, CASE WHEN rolcreaterole THEN 'CREATEROLE' END,
                    CASE WHEN rolcreatedb THEN 'CREATEDB' END, CASE WHEN rolreplication THEN 'REPLICATION' END,
                    CASE WHEN rolbypassrls THEN 'BYPASSRLS' END))
             FROM {roles}
             WHERE (rolsuper OR rolcreaterole OR rolcreatedb OR rolreplication
                    -- An enabled migration login needs BYPASSRLS. If it should not be enabled, another rule reports
                    -- that.
                    OR rolbypassrls AND NOT (rolcanlogin AND rolname ~ '^t_[0-9a-f]{12}_(mig{or_dump})$')
                        -- The login that applies a move's changes to a side database needs BYPASSRLS too.
                        AND NOT (rolname ~ '^t_[0-9a-f]{12}_new_[0-9a-f]{16}$' AND rolname IN (SELECT name FROM dbs))
                        -- So does a personal login for a repair.
                        AND NOT (rolname ~ '^t_[0-9a-f]{12}_rw[0-9a-f]{12}$' AND oid IN (
                            SELECT setrole FROM pg_db_role_setting WHERE setdatabase = 0 AND 'row_security=off' = ANY (setconfig))))
               AND (rolname <> ALL ($1) OR rolname IN ('ctl_owner', 'ctl_load', 'ctl_move', 'ctl_audit')
                    OR rolname = 'ctl_dump' AND (rolsuper OR rolcreaterole OR rolcreatedb OR rolreplication)
                    OR rolname IN ('ctl_standby', 'ctl_replicator')
                        AND (rolsuper OR rolcreaterole OR rolcreatedb OR rolbypassrls))"
        ),
    ),
    (
        Rule::Reference,
        check_query!(
            // `pg_shdepend` is large: it has rows for every object of every tenant. For one tenant, the query finds
            // the rows by index. For all tenants, it removes duplicate rows before joining.
            "SELECT coalesce(b.tenant, r.tenant), format('database %s: an object in %s refers to role %s', b.name, s.classid::regclass, r.name)
             FROM (SELECT DISTINCT dbid, classid, refobjid FROM pg_shdepend
                WHERE refclassid = 'pg_authid'::regclass AND ($3::text IS NULL
                    OR dbid = ANY (ARRAY(SELECT oid FROM checked_dbs WHERE tenant = $3))
                    OR refobjid = ANY (ARRAY(SELECT oid FROM checked_roles WHERE ", tenant_of!("rolname"), " = $3)))) s
             JOIN roles r ON r.oid = s.refobjid JOIN dbs b ON b.oid = s.dbid
             WHERE r.tenant <> coalesce(b.tenant, b.name::text) AND r.name <> ALL ($1)"
        ),
    ),
    (
        Rule::Unknown,
        check_query!(
            "SELECT ", tenant_in!("d.known_as"), ", format('database %s: %s', d.datname, why)
             FROM {databases} d CROSS JOIN LATERAL (VALUES
                (d.datistemplate AND d.datname NOT IN ('template0', 'template1'), 'is a template'),
                (d.datname = 'template0' AND d.datallowconn, 'allows connections')
             ) AS odd (broken, why)
             WHERE ", checks_database!("d.oid"), " AND odd.broken"
        ),
    ),
    (
        Rule::Session,
        check_query!(
            // PostgreSQL 18 also lists backends that have not authenticated yet. They are not sessions.
            "SELECT coalesce(", tenant_in!("datname"), ", ", tenant_of!("usename"), "),
                format('%s: is connected %s', coalesce('role ' || usename::text, 'a dropped role'),
                    coalesce('to database ' || datname::text, 'for replication'))
             FROM pg_stat_activity
             WHERE backend_type IN ('client backend', 'walsender') AND coalesce(usename::text, '') <> ALL ($1)
               AND state IS DISTINCT FROM 'starting'
               AND NOT coalesce(usename = datname AND datname ~ '_new_[0-9a-f]{16}$', false)
               AND (", tenant_of!("usename"), " IS NOT NULL OR ", tenant_in!("datname"), " IS NOT NULL
                    OR datname = 'ctl_canary' OR usename IS NULL OR backend_type = 'walsender')
               AND (datname IS NULL OR ", tenant_of!("usename"), " IS DISTINCT FROM datname::text)"
        ),
    ),
    (
        Rule::Clear,
        check_query!(
            "SELECT ", tenant_of!("a.usename"), ", format('%s: connected from %s without TLS',
                coalesce('role ' || a.usename::text, 'a dropped role'), host(a.client_addr))
             FROM pg_stat_ssl s JOIN pg_stat_activity a ON a.pid = s.pid
             WHERE NOT s.ssl AND a.client_addr IS NOT NULL AND a.state IS DISTINCT FROM 'starting'"
        ),
    ),
    (
        Rule::RoleSetting,
        check_query!(
            "SELECT coalesce(", tenant_of!("r.rolname"), ", ", tenant_in!("d.known_as"), "),
                format('%s: has settings of its own', concat_ws(' in ', CASE s.setrole WHEN 0 THEN NULL ELSE 'role ' || r.rolname END,
                    CASE s.setdatabase WHEN 0 THEN NULL ELSE 'database ' || d.datname END,
                    CASE WHEN s.setrole = 0 AND s.setdatabase = 0 THEN 'every role' END))
             FROM pg_db_role_setting s
             LEFT JOIN {databases} d ON d.oid = s.setdatabase LEFT JOIN {roles} r ON r.oid = s.setrole
             CROSS JOIN LATERAL unnest(s.setconfig) v
             WHERE (s.setrole <> 0 AND ", checks_role!("s.setrole"), "
                    OR s.setrole = 0 AND (s.setdatabase = 0 OR ", checks_database!("s.setdatabase"), "))
               AND NOT (s.setdatabase = 0 AND coalesce(r.rolname ~ '^t_[0-9a-f]{12}_mig$', false)
                        AND v = 'role=' || left(r.rolname, 14) || '_ddl')
               -- Allow the setting with which the audit log records every statement of a superuser.
               AND NOT (s.setdatabase = 0 AND coalesce(r.rolsuper, false) AND v = 'log_statement=all')
               -- Allow settings on the roles of personal logins. They affect only one person, until the login expires.
               AND NOT coalesce(r.rolname ~ '^t_[0-9a-f]{12}_(read|login|r[ow][0-9a-f]{12})$', false)
               AND NOT (coalesce(r.rolname ~ '_new_[0-9a-f]{16}$', false) AND v IN ('temp_file_limit=-1',
                    'session_replication_role=replica', 'transaction_timeout=0', 'deadlock_timeout=20ms', 'pgaudit.role='))
               -- No tenant can connect to a side database. The swap lists its settings.
               AND NOT (s.setrole = 0 AND coalesce(d.datname ~ '^t_[0-9a-f]{12}_(new|old)_[0-9a-f]{16}$', false))
               AND NOT (s.setrole = 0 AND v IN (
                    SELECT string_to_table(shobj_description(o.oid, 'pg_authid'), chr(10)) FROM {roles} o
                    WHERE o.rolname = (left(d.known_as, 14) || '_ddl')::name))
               AND NOT (v IN ('default_transaction_read_only=on', 'default_tablespace=pg_global')
                        AND shobj_description(s.setrole, 'pg_authid') IS NOT DISTINCT FROM 'reeve: read-only for a move')
               AND (r.rolname IS NULL OR r.rolname <> ALL ($1) OR r.rolname = {account}){of_our_roles}
             UNION ALL
             SELECT ", tenant_of!("m.rolname"), ", format('role %s: does not switch to its _ddl role at login', m.rolname)
             FROM checked_roles m
             WHERE m.rolname ~ '^t_[0-9a-f]{12}_mig$' AND NOT EXISTS (
                SELECT FROM pg_db_role_setting s WHERE s.setrole = m.oid AND s.setdatabase = 0
                AND 'role=' || left(m.rolname, 14) || '_ddl' = ANY (s.setconfig))"
        ),
    ),
    (
        Rule::Object,
        check_query!(
            "WITH a AS MATERIALIZED (
                SELECT 'tablespace ' || t.spcname AS what, t.spcowner AS owner, g.grantee, g.privilege_type
                FROM pg_tablespace t CROSS JOIN LATERAL aclexplode(coalesce(t.spcacl, acldefault('t', t.spcowner))) g
                UNION ALL
                SELECT 'parameter ' || p.parname, 10, g.grantee, g.privilege_type
                FROM pg_parameter_acl p CROSS JOIN LATERAL aclexplode(p.paracl) g)
             SELECT ", tenant_of!("r.rolname"), ", format('%s: %s to %s', a.what, a.privilege_type, coalesce(r.rolname::text, 'PUBLIC'))
             FROM a LEFT JOIN {roles} r ON r.oid = a.grantee
             WHERE a.grantee <> a.owner AND (r.rolname IS NULL OR r.rolname <> ALL ($1))"
        ),
    ),
    (
        Rule::Object,
        check_query!(
            "SELECT ", tenant_in!("s.database"), ", format('{slot}%s%s', s.slot_name,
                coalesce('{in_database}' || s.database::text, ': physical'))
             FROM pg_replication_slots s LEFT JOIN pg_stat_activity a ON a.pid = s.active_pid
             WHERE (coalesce(a.usename::text, '') <> 'ctl_standby' OR 'ctl_standby' <> ALL ($1))
               AND NOT (s.slot_type = 'physical' AND (starts_with(s.slot_name, 'reeve__')
                    OR s.temporary AND coalesce(a.usename::text, 'ctl_replicator') = 'ctl_replicator'))
             UNION ALL
             SELECT ", tenant_in!("d.datname"), ", format('subscription %s: in database %s', s.subname, d.datname)
             FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid"
        ),
    ),
];

/// Lists unknown roles and databases. `$1` to `$5` are as in [`check_query`]. `$6`: known tenants. `$7`: the canary
/// database.
const UNKNOWN: &str = concat!(
    "SELECT tenant, kind, name FROM (
        SELECT ",
    tenant_of!("rolname"),
    ", 'role', rolname::text FROM {roles}
        WHERE ",
    checks_role!("oid"),
    " AND rolname !~ '^pg_' AND rolname <> ALL ($1) AND oid IN {our_roles}
        UNION ALL
        SELECT ",
    tenant_in!("known_as"),
    ", 'database', datname::text FROM {databases} d
        WHERE ",
    checks_database!("oid"),
    " AND datname NOT IN ('postgres', 'template0', 'template1', $7)
            AND datname <> ALL ($2) AND oid IN {our_databases}
     ) AS findings (tenant, kind, name)
     WHERE (tenant IS NULL OR tenant <> ALL ($6)) AND ($3::text IS NULL OR tenant IS NULL OR tenant = $3)"
);

/// The parameters `$1` to `$5` of every query.
async fn arguments(
    server: &Server,
    session: &mut PgConnection,
    allowed: &AllowedObjects,
    target: CheckTarget<'_>,
) -> Result<PgArguments, Error> {
    let scope: Option<(Vec<i64>, Vec<i64>)> = match target.only() {
        Some(tenant) => Some(sqlx::query_as(fill(server, SCOPE)).bind(tenant).fetch_one(session).await?),
        None => None,
    };
    let (roles, databases) = scope.unzip();
    let mut all = PgArguments::default();
    let added = [
        all.add(allowed.all_roles(server)),
        all.add(&allowed.databases),
        all.add(target.only()),
        all.add(roles),
        all.add(databases),
    ];
    added.into_iter().collect::<Result<(), _>>().map_err(sqlx::Error::Encode)?;
    Ok(all)
}

/// Fills in a query's placeholders.
///
/// `{unless_joined}` skips the admin account's own memberships, because the account may be a member of the roles that
/// it created. Membership in the opposite direction is still reported: no role may be a member of the admin account.
fn fill(server: &Server, sql: &str) -> sqlx::AssertSqlSafe<String> {
    let unless_joined = match server.capabilities().has(Capability::ActAsAnyRole) {
        true => "",
        false => " AND m.name <> session_user",
    };
    let (of_our_tenants, of_our_roles, or_dump) = match server.is_shared() {
        true => (
            " AND tenant IN (SELECT rolname::text FROM pg_roles WHERE oid IN {our_roles})",
            " AND (s.setrole = 0 OR s.setrole IN {our_roles})",
            // Each tenant has a dump login of its own.
            "|dump",
        ),
        false => ("", "", ""),
    };
    let sql = sql
        .replace("{unless_joined}", unless_joined)
        .replace("{of_our_tenants}", of_our_tenants)
        .replace("{or_dump}", or_dump)
        .replace("{or_former}", if server.is_shared() { "|former" } else { "" })
        .replace("{of_our_roles}", of_our_roles);
    server.fill(&streams::fill_subjects(&sql))
}

/// The queries to run on this server.
///
/// For a shared server, the list has the queries of the `shared_server` module, and some of this module's queries: the
/// ones that check a tenant's own roles and database. On a shared server, [`fill`] limits this module's queries to
/// this cluster's tenants.
fn queries(server: &Server) -> Vec<(Rule, &'static str)> {
    if !server.is_shared() {
        return CHECK_QUERIES.into();
    }
    let is_kept = |(rule, _): &(Rule, &str)| match rule {
        Rule::Login | Rule::Attribute | Rule::Unknown | Rule::RoleSetting => true,
        Rule::Clear => server.sees_tls(),
        _ => false,
    };
    let kept = CHECK_QUERIES.into_iter().filter(is_kept);
    shared_server::CHECK_QUERIES.into_iter().chain(kept).collect()
}

#[cfg(feature = "mutants")]
pub async fn plans(
    server: &Server,
    session: &mut PgConnection,
    allowed: &AllowedObjects,
    target: CheckTarget<'_>,
) -> Result<Vec<(Rule, String)>, Error> {
    let (arguments, mut plans) = (arguments(server, session, allowed, target).await?, Vec::new());
    for (rule, sql) in queries(server) {
        let explain = sqlx::query_scalar_with(fill(server, &format!("EXPLAIN {sql}")), arguments.clone());
        let lines: Vec<String> = explain.fetch_all(&mut *session).await?;
        plans.push((rule, lines.join("\n")));
    }
    Ok(plans)
}

/// Runs all queries on the shared catalogs. `session` must come from [`super::begin`].
pub async fn check(
    server: &Server,
    session: &mut PgConnection,
    allowed: &AllowedObjects,
    target: CheckTarget<'_>,
) -> Result<Vec<ObservedFinding>, Error> {
    let (mut arguments, mut all) = (arguments(server, session, allowed, target).await?, Vec::new());
    for (rule, sql) in queries(server) {
        let rows: Vec<(Option<String>, String)> =
            sqlx::query_as_with(fill(server, sql), arguments.clone()).fetch_all(&mut *session).await?;
        all.extend(rows.into_iter().map(|(of, subject)| found(rule, tenant(of), subject, "")));
    }
    arguments
        .add(target.known())
        .and_then(|()| arguments.add(server.canary()))
        .map_err(sqlx::Error::Encode)?;
    let unknown: Vec<(Option<String>, String, String)> =
        sqlx::query_as_with(fill(server, UNKNOWN), arguments).fetch_all(&mut *session).await?;
    all.extend(unknown.into_iter().map(|(of, kind, name)| {
        // An object that is named like a tenant's object may belong to a tenant that this agent does not know yet.
        // Such an object is reported as orphaned. Any other object is reported as unknown.
        let subject = match &of {
            Some(_) if kind == "database" => format!("{ORPHANED_DATABASE}{name}"),
            Some(_) => format!("{ORPHANED}{kind} {name}"),
            None => format!("unknown {kind} {name}"),
        };
        found(Rule::Unknown, tenant(of), subject, "")
    }));
    if server.is_shared() && target.only().is_none() {
        // On a taken-over server, the HBA rules keep the tenants' logins out of all other databases.
        if server.is_external() {
            all.extend(shared_server::open_databases(server, session, allowed).await?);
        }
        all.extend(shared_server::old_logins(server).await?);
    }
    Ok(all)
}
