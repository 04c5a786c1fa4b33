//! Checks the isolation rule F13 inside one database: it finds objects and privileges that could give access outside
//! that database.

use reeve_domain::TenantId;
use reeve_domain::tenant::isolation::{ObservedFinding, Rule, inside};

use super::streams::{Registered, fill_subjects};
use super::{AllowedObjects, found};
use crate::adoption::with_lookups;
use crate::cdc::slots::PREFIX;
use crate::error::Error;
use crate::publications;
use crate::server::{Server, Statement};

/// Lists the objects that could break the rule. `$1` is the list of allowed extensions, `$2` is the name prefix of the
/// streams' publications, `$3` is true if the server is shared, and `$4` is the tenant. Objects with an OID below 16384
/// are built in.
///
/// On a shared server, the query skips the hosting provider's objects. These are:
/// - objects that the admin account cannot change;
/// - objects that are older than the database, which were copied from `template0`.
///
/// An extension that is newer than the database is never skipped. Some providers make themselves the owner of every
/// extension, even if a tenant created the extension.
///
/// An adopted database keeps its former owner's default privileges and extensions. Until it is sealed, its old logins
/// may also create objects. Their views and `SECURITY DEFINER` functions keep their owners even afterwards.
const CHECK_QUERY: &str = "
    WITH adoption AS MATERIALIZED (SELECT former, is_sealed FROM {adopted} a WHERE $3 AND tenant = $4),
    old_roles AS MATERIALIZED (
        SELECT r.oid FROM pg_roles r, adoption
        WHERE NOT is_sealed AND r.oid NOT IN {our_roles} AND pg_has_role(r.oid, former, 'MEMBER')),
    ordinary_roles AS MATERIALIZED (
        SELECT r.oid FROM pg_roles r, adoption WHERE NOT rolsuper AND rolname <> session_user AND rolname !~ '^(t_[0-9a-f]{12}|ctl_)')
    SELECT what FROM (
    SELECT format('extension %s', extname), extowner, oid FROM pg_extension WHERE extname <> ALL ($1)
    UNION ALL SELECT format('{event_trigger}%s', evtname), evtowner, oid FROM pg_event_trigger
        -- Skip Reeve's own triggers: for a move's freeze, read-only logins, partitions, and a freeze by release 0.2.
        WHERE evtfoid IS DISTINCT FROM to_regproc('_reeve_agent.freeze_refuse_ddl')
            AND evtfoid IS DISTINCT FROM to_regproc('_reeve_agent.reader_refuse_ddl')
            AND evtfoid IS DISTINCT FROM to_regproc('_reeve_agent.partitions_close')
            AND evtfoid IS DISTINCT FROM to_regproc('pg_catalog.reeve_refuse_ddl')
    UNION ALL SELECT format('foreign data wrapper %s', fdwname), fdwowner, oid FROM pg_foreign_data_wrapper
    UNION ALL SELECT format('foreign server %s', srvname), srvowner, oid FROM pg_foreign_server
    UNION ALL SELECT format('{publication}%s%s', pubname, CASE WHEN (starts_with(pubname, $2) OR starts_with(pubname, 'reeve_move_'))
        AND pg_get_userbyid(pubowner) NOT IN ({account}, {owner}) THEN ' is owned by ' || pubowner::regrole::text END),
        pubowner, oid FROM pg_publication WHERE NOT ({came_with_tenant})
    UNION ALL SELECT format('language %s is not trusted', lanname), lanowner, oid FROM pg_language
        WHERE NOT lanpltrusted AND lanname NOT IN ('internal', 'c')
    UNION ALL SELECT format('language %s is usable by PUBLIC', l.lanname), l.lanowner, l.oid FROM pg_language l
        CROSS JOIN LATERAL aclexplode(coalesce(l.lanacl, acldefault('l', l.lanowner))) a
        WHERE l.lanname = 'plpgsql' AND a.grantee = 0
    UNION ALL SELECT format('function %s is executable by PUBLIC', p.oid::regprocedure), p.proowner, p.oid FROM pg_proc p
        CROSS JOIN LATERAL aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) a
        WHERE p.oid IN ('pg_catalog.lo_create(oid)'::regprocedure, 'pg_catalog.lo_creat(integer)'::regprocedure,
            'pg_catalog.lo_from_bytea(oid, bytea)'::regprocedure) AND a.grantee = 0
    UNION ALL SELECT format('schema %s: CREATE to PUBLIC', n.nspname), n.nspowner, n.oid FROM pg_namespace n
        CROSS JOIN LATERAL aclexplode(n.nspacl) a WHERE a.grantee = 0 AND a.privilege_type = 'CREATE'
    UNION ALL SELECT DISTINCT format('default privileges of %s grant to PUBLIC', d.defaclrole::regrole),
        d.defaclrole, 0::oid FROM pg_default_acl d
        CROSS JOIN LATERAL aclexplode(d.defaclacl) a WHERE a.grantee = 0 AND d.defaclobjtype IN ('r', 'S', 'n')
          AND (d.defaclrole IN {our_roles} OR NOT EXISTS (SELECT FROM adoption))
    UNION ALL SELECT format('{function}%s{runs_as}%s', p.oid::regprocedure, pg_get_userbyid(p.proowner)), p.proowner, p.oid FROM pg_proc p
        WHERE p.prosecdef AND p.oid >= 16384 AND left(pg_get_userbyid(p.proowner), 14) <> $4
          AND p.proowner NOT IN (SELECT oid FROM old_roles) AND p.proowner NOT IN (TABLE ordinary_roles)
          AND p.oid NOT IN (SELECT f.oid FROM adoption, ({lookups}) AS f WHERE NOT is_open)
          AND NOT (EXISTS (SELECT FROM adoption) AND EXISTS (
            SELECT FROM pg_depend d WHERE d.classid = 'pg_proc'::regclass AND d.objid = p.oid AND d.deptype = 'e'))
    UNION ALL SELECT format('function %s uses language C or internal', p.oid::regprocedure), p.proowner, p.oid FROM pg_proc p
        JOIN pg_language l ON l.oid = p.prolang
        WHERE l.lanname IN ('internal', 'c') AND p.oid >= 16384 AND NOT EXISTS (
            SELECT FROM pg_depend d WHERE d.classid = 'pg_proc'::regclass AND d.objid = p.oid AND d.deptype = 'e')
          -- Skip the tenant's aggregates. They are listed as internal, but call only functions that their owner may
          -- call.
          AND NOT (p.prokind = 'a' AND (left(pg_get_userbyid(p.proowner), 14) = $4 OR p.proowner IN (SELECT oid FROM old_roles)))
          -- PostgreSQL makes the constructors of a range type itself.
          AND NOT (p.prosrc ~ '^(multi)?range_constructor[0-3]$' AND l.lanname = 'internal')
    UNION ALL SELECT format('relation %s is owned by %s', c.oid::regclass, pg_get_userbyid(c.relowner)), c.relowner, c.oid FROM pg_class c
        WHERE c.oid >= 16384 AND left(pg_get_userbyid(c.relowner), 14) <> $4 AND c.relkind NOT IN ('t', 'i', 'I')
          AND c.relowner NOT IN (SELECT oid FROM old_roles)
          AND NOT (c.relkind IN ('v', 'm') AND c.relowner IN (TABLE ordinary_roles))
          AND NOT EXISTS (
            SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.deptype = 'e')
          -- For an extension's composite type, pg_depend lists the type as a member, but not the type's relation.
          AND NOT EXISTS (
            SELECT FROM pg_depend d WHERE d.classid = 'pg_type'::regclass AND d.objid = c.reltype AND d.deptype = 'e')
    ) AS objects (what, owner, id), (SELECT oid FROM pg_database WHERE datname = current_database()) AS this (id)
    WHERE NOT $3 OR owner IN {our_roles} OR starts_with(what, 'extension ') AND objects.id > this.id
        OR pg_has_role(owner, 'USAGE') AND objects.id NOT BETWEEN 16384 AND this.id
    LIMIT 200";

/// Builds a query for non-default privileges on PostgreSQL's own catalogs and functions. One such privilege can be
/// enough to expose every password. Each row is formatted from `$text` and the `$part` expressions. The query's
/// parameter `$1` is true on a shared server. In that case, only privileges granted to Reeve's roles are listed. `$2`
/// is the tenant.
macro_rules! added_rights {
    ($text:literal, $($part:literal),*) => {
        concat!(
            "SELECT DISTINCT format('", $text, "'", $(", ", $part),*, ",
                CASE g.grantee WHEN 0 THEN 'PUBLIC' ELSE g.grantee::regrole::text END)
            FROM (
                SELECT 'relation ' || c.oid::regclass AS what, 'TABLE ' || c.oid::regclass AS thing, '' AS part,
                    c.relowner AS owner, c.relacl AS acl, i.initprivs AS init
                FROM pg_class c LEFT JOIN pg_init_privs i
                    ON i.classoid = 'pg_class'::regclass AND i.objoid = c.oid AND i.objsubid = 0
                WHERE c.relnamespace = 'pg_catalog'::regnamespace AND c.oid < 16384
                UNION ALL
                SELECT 'column ' || a.attrelid::regclass || '.' || a.attname, 'TABLE ' || a.attrelid::regclass,
                    format(' (%I)', a.attname), c.relowner, a.attacl, i.initprivs
                FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid LEFT JOIN pg_init_privs i
                    ON i.classoid = 'pg_class'::regclass AND i.objoid = a.attrelid AND i.objsubid = a.attnum
                WHERE c.relnamespace = 'pg_catalog'::regnamespace AND c.oid < 16384 AND a.attacl IS NOT NULL
                UNION ALL
                SELECT 'function ' || p.oid::regprocedure, 'ROUTINE ' || p.oid::regprocedure, '', p.proowner,
                    coalesce(p.proacl, acldefault('f', p.proowner)), coalesce(i.initprivs, acldefault('f', p.proowner))
                FROM pg_proc p LEFT JOIN pg_init_privs i
                    ON i.classoid = 'pg_proc'::regclass AND i.objoid = p.oid AND i.objsubid = 0
                WHERE p.oid < 16384 AND (p.proacl IS NOT NULL OR i.initprivs IS NOT NULL)
            ) s CROSS JOIN LATERAL aclexplode(s.acl) g
            WHERE g.grantee <> s.owner AND (NOT $1 OR g.grantee IN {our_roles}) AND NOT EXISTS (
                SELECT FROM aclexplode(s.init) o
                WHERE o.grantee = g.grantee AND o.privilege_type = g.privilege_type)
              -- Skip the large-object functions if the agent allowed them. It then set lo_compat_privileges, as only a
              -- superuser can. An adopted database's old logins keep them too.
              AND NOT (s.what IN ('function lo_create(oid)', 'function lo_creat(integer)', 'function lo_from_bytea(oid,bytea)')
                AND (pg_get_userbyid(g.grantee) = $2 AND current_setting('lo_compat_privileges')::boolean
                    OR $1 AND pg_get_userbyid(g.grantee) = $2 || '_former'))
            LIMIT 200"
        )
    };
}

const SYSTEM: &str = added_rights!("%s: %s to %s", "s.what", "g.privilege_type");
/// Returns a `REVOKE` statement for each privilege that [`SYSTEM`] finds. PostgreSQL quotes the names.
const REVOKE: &str =
    added_rights!("REVOKE %s%s ON %s FROM %s CASCADE", "g.privilege_type", "s.part", "s.thing");

/// Runs the check inside one of a tenant's databases. None of the tenant's schemas is on the session's search path.
pub async fn check(
    server: &Server,
    allowed: &AllowedObjects,
    tenant: &TenantId,
    database: &str,
    streams: impl Fn() -> Registered,
) -> Result<Vec<ObservedFinding>, Error> {
    let mut session = server.control(database).await?;
    // A tenant with huge catalogs must not delay the checks of other tenants. If a query times out, the database is
    // reported as not checked.
    sqlx::raw_sql("SET statement_timeout = '5s'; SET lock_timeout = '2s'").execute(&mut session).await?;
    let registered = streams();
    let query = fill_subjects(CHECK_QUERY).replace("{came_with_tenant}", &publications::is_tenants(tenant));
    let mut objects: Vec<String> = sqlx::query_scalar(server.fill(&with_lookups(&query)))
        .bind(&allowed.extensions)
        .bind(PREFIX)
        .bind(server.is_shared())
        .bind(tenant.as_str())
        .fetch_all(&mut session)
        .await?;
    let registered = registered.or_since(streams());
    objects.retain(|what| !registered.has_object(what, database, &server.connector().account));
    let system = sqlx::query_scalar(server.fill(SYSTEM)).bind(server.is_shared()).bind(tenant.as_str());
    let system: Vec<String> = system.fetch_all(&mut session).await?;
    let named = |rule, what: &String| found(rule, Some(tenant.clone()), inside(tenant, what), "");
    let objects = objects.iter().map(|what| named(Rule::Object, what));
    Ok(objects.chain(system.iter().map(|what| named(Rule::Grant, what))).collect())
}

/// The statements that revoke added privileges on PostgreSQL's own catalogs. Run them in the tenant's database.
pub async fn rights_to_revoke(server: &Server, tenant: &TenantId) -> Result<Vec<Statement>, Error> {
    let mut session = server.control(&server.database(tenant)).await?;
    let query = sqlx::query_scalar(server.fill(REVOKE)).bind(server.is_shared()).bind(tenant.as_str());
    Ok(query.fetch_all(&mut session).await?)
}
