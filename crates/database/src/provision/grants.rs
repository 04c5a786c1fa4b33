//! Removes references to a deleted tenant's roles from other databases, so that the roles can be dropped. These
//! references are grants and policies.
//!
//! No object is dropped here. The roles own objects only in the tenant's database, which has already been dropped.

use crate::error::Error;
use crate::identifiers::{literal, quoted};
use crate::server::capabilities::Capability;
use crate::server::sharing::FOREIGN;
use crate::server::{Server, Statement};

/// The databases that refer to any of these roles.
pub async fn databases(server: &Server, roles: &[String]) -> Result<Vec<String>, Error> {
    let naming = sqlx::query_scalar(
        "SELECT DISTINCT d.datname::text FROM pg_shdepend s JOIN pg_database d ON d.oid = s.dbid \
         WHERE s.refclassid = 'pg_authid'::regclass AND d.datallowconn \
         AND s.refobjid IN (SELECT oid FROM pg_roles WHERE rolname::text = ANY ($1)) ORDER BY 1",
    );
    Ok(naming.bind(roles).fetch_all(server).await?)
}

/// Statements that block other sessions from changing privileges in the current database until the transaction ends.
///
/// A session may already have changed a privilege without committing, and PostgreSQL does not show which sessions have
/// done so. The statements therefore also end every session in that database that has uncommitted writes. Ending
/// sessions is disruptive, so use these statements only after a concurrent privilege change has made an attempt fail.
const LOCK_PRIVILEGES: [&str; 2] = [
    "LOCK TABLE pg_default_acl, pg_class, pg_attribute, pg_proc, pg_namespace, pg_type, pg_policy, \
     pg_largeobject_metadata IN SHARE ROW EXCLUSIVE MODE",
    "SELECT pg_terminate_backend(pid, 1000) FROM pg_stat_activity \
     WHERE datname = current_database() AND usename <> {account} AND backend_xid IS NOT NULL",
];

/// Returns [`LOCK_PRIVILEGES`] if the admin account can lock catalogs and the server is not shared. Otherwise returns
/// no statements, and a concurrent privilege change may make the next attempt fail too.
pub(super) fn lock_privileges(server: &Server) -> Vec<Statement> {
    match server.capabilities().has(Capability::WriteCatalogs) && !server.is_shared() {
        true => LOCK_PRIVILEGES.map(|sql| server.fill(sql).0).into(),
        false => Vec::new(),
    }
}

/// The statements that revoke everything from these roles in one database.
pub fn revocations(server: &Server, roles: &[String]) -> Vec<Statement> {
    let names: Vec<String> = roles.iter().map(|role| literal(role)).collect();
    let those = format!("(SELECT oid FROM pg_roles WHERE rolname IN ({}))", names.join(", "));
    let [lend, take_back] = if server.is_shared() { LEND_SCHEMAS } else { LEND_ALL_DATA };
    let passed_on = PASSED_ON.replace("$lend", lend).replace("$take_back", take_back);
    let mut statements = vec![server.fill(&passed_on).0.replace("$those", &those)];
    // Run `DROP OWNED` for one role at a time. A default privilege may name two of the roles, and a single statement
    // for both would try to change that privilege twice.
    statements.extend(roles.iter().map(|role| format!("DROP OWNED BY {}", quoted(role))));
    statements
}

/// Runs [`revocations`] in a database that refers to the roles. On a shared server, the account may have no access to
/// that database.
pub(crate) async fn revoke_in(
    server: &Server,
    database: &str,
    statements: &[Statement],
) -> Result<(), Error> {
    let revoked = server.execute_ending_blockers(database, statements).await;
    revoked.map_err(|error| match error.code() {
        "42501" | FOREIGN => error.of(format!(
            "database {database} refers to the tenant's roles; have its owner run DROP OWNED BY for these roles there"
        )),
        _ => error,
    })
}

const LEND_ALL_DATA: [&str; 2] = [
    "EXECUTE format('GRANT pg_read_all_data TO %s', given.giver);",
    "EXECUTE format('REVOKE pg_read_all_data FROM %s', given.giver);",
];
/// SQL that gives a grantor temporary access to the schemas, and SQL that takes the access back. A shared server uses
/// this pair instead of [`LEND_ALL_DATA`], because the account may be unable to grant `pg_read_all_data` there.
const LEND_SCHEMAS: [&str; 2] = [
    "lent := (SELECT string_agg(quote_ident(nspname), ', ') FROM pg_namespace WHERE nspowner IN {our_roles}
        AND NOT has_schema_privilege(given.giver::oid, oid, 'USAGE'));
    IF lent IS NOT NULL THEN EXECUTE format('GRANT USAGE ON SCHEMA %s TO %s', lent, given.giver); END IF;",
    "IF lent IS NOT NULL THEN EXECUTE format('REVOKE USAGE ON SCHEMA %s FROM %s', lent, given.giver); END IF;",
];

/// Revokes privileges that were granted by a role other than the object's owner. `DROP OWNED` misses these privileges,
/// because only their grantor can revoke them. This SQL therefore switches to the grantor's role, but runs no tenant
/// code.
///
/// To run the `REVOKE`, the grantor needs access to the schema, and a grant option from the owner. The grantor may
/// have lost these privileges, so this SQL grants them temporarily.
const PASSED_ON: &str = "DO $reeve$ DECLARE given record; lent text; BEGIN FOR given IN
    SELECT format('%s %s ON %s %s', a.privilege_type, o.columns, o.kind, (pg_identify_object(o.class, o.id, 0)).identity) AS what,
        a.grantor::regrole AS giver, a.grantee::regrole AS taker,
        (SELECT bool_or(h.is_grantable) FROM aclexplode(o.acl || o.above) AS h
            WHERE (h.grantor, h.grantee, h.privilege_type) = (o.owner, a.grantor, a.privilege_type)) AS may
    FROM (
        SELECT tableoid, oid, CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, '', relowner, relacl, NULL::aclitem[]
            FROM pg_class
        UNION ALL SELECT c.tableoid, c.oid, 'TABLE', format('(%I)', attname), relowner, attacl, relacl
            FROM pg_attribute JOIN pg_class c ON c.oid = attrelid WHERE NOT attisdropped
        UNION ALL SELECT tableoid, oid, 'ROUTINE', '', proowner, proacl, NULL FROM pg_proc
        UNION ALL SELECT tableoid, oid, 'SCHEMA', '', nspowner, nspacl, NULL FROM pg_namespace
        UNION ALL SELECT tableoid, oid, 'TYPE', '', typowner, typacl, NULL FROM pg_type
        UNION ALL SELECT 'pg_largeobject'::regclass::oid, oid, 'LARGE OBJECT', '', lomowner, lomacl, NULL
            FROM pg_largeobject_metadata
    ) AS o (class, id, kind, columns, owner, acl, above), aclexplode(o.acl) AS a
    WHERE a.grantor <> o.owner AND a.grantee IN $those AND a.grantor IN {our_roles}
LOOP
    $lend
    IF given.may IS NOT TRUE THEN
        EXECUTE format('GRANT %s TO %s WITH GRANT OPTION', given.what, given.giver);
    END IF;
    EXECUTE format('SET LOCAL ROLE %s', given.giver);
    EXECUTE format('REVOKE %s FROM %s CASCADE', given.what, given.taker);
    RESET ROLE;
    IF given.may IS NOT TRUE THEN
        EXECUTE format('REVOKE %s %s FROM %s CASCADE', CASE WHEN NOT given.may THEN 'GRANT OPTION FOR' END, given.what, given.giver);
    END IF;
    $take_back
END LOOP; END $reeve$";
