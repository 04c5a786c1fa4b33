//! Removes other tenants' grants and policies that name a tenant's roles and would block dropping them.
//!
//! Nothing is dropped by taking it back, for the roles own nothing outside their own database, which is gone.

use crate::error::Error;
use crate::identifiers::{literal, quoted};
use crate::server::{Server, Statement};

/// The databases in which something names one of these roles.
pub async fn databases(server: &Server, roles: &[String]) -> Result<Vec<String>, Error> {
    let naming = sqlx::query_scalar(
        "SELECT DISTINCT d.datname::text FROM pg_shdepend s JOIN pg_database d ON d.oid = s.dbid \
         WHERE s.refclassid = 'pg_authid'::regclass AND d.datallowconn \
         AND s.refobjid IN (SELECT oid FROM pg_roles WHERE rolname::text = ANY ($1)) ORDER BY 1",
    );
    Ok(naming.bind(roles).fetch_all(server).await?)
}

/// Begins a transaction in which this database's tenant can change no rights, and has no change under way. Which of its
/// writers has changed rights nobody can say, so it is for a neighbour that came in between before.
pub const HELD_STILL: [&str; 2] = [
    "LOCK TABLE pg_default_acl, pg_class, pg_attribute, pg_proc, pg_namespace, pg_type, pg_policy, \
     pg_largeobject_metadata IN SHARE ROW EXCLUSIVE MODE",
    "SELECT pg_terminate_backend(pid, 1000) FROM pg_stat_activity \
     WHERE datname = current_database() AND usename <> 'ctl_agent' AND backend_xid IS NOT NULL",
];

/// Takes back all of it in one database.
pub fn taken_back(roles: &[String]) -> Vec<Statement> {
    let names: Vec<String> = roles.iter().map(|role| literal(role)).collect();
    let those = format!(
        "(SELECT oid FROM pg_roles WHERE rolname IN ({}))",
        names.join(", ")
    );
    let mut statements = vec![PASSED_ON.replace("$those", &those)];
    // One by one: a right of one role on what another one gave by default is changed by both.
    statements.extend(roles.iter().map(|role| format!("DROP OWNED BY {}", quoted(role))));
    statements
}

/// `DROP OWNED` takes back what an owner gave. What somebody else passed on, only that one can: so it is said in its name,
/// which runs no code of a tenant's. For that it has to see the object's schema, and to have from the owner the right to
/// pass it on, which it may have lost since: both are lent within this transaction.
const PASSED_ON: &str = "DO $reeve$ DECLARE given record; BEGIN FOR given IN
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
    WHERE a.grantor <> o.owner AND a.grantee IN $those
LOOP
    EXECUTE format('GRANT pg_read_all_data TO %s', given.giver);
    IF given.may IS NOT TRUE THEN
        EXECUTE format('GRANT %s TO %s WITH GRANT OPTION', given.what, given.giver);
    END IF;
    EXECUTE format('SET LOCAL ROLE %s', given.giver);
    EXECUTE format('REVOKE %s FROM %s CASCADE', given.what, given.taker);
    RESET ROLE;
    IF given.may IS NOT TRUE THEN
        EXECUTE format('REVOKE %s %s FROM %s CASCADE', CASE WHEN NOT given.may THEN 'GRANT OPTION FOR' END, given.what, given.giver);
    END IF;
    EXECUTE format('REVOKE pg_read_all_data FROM %s', given.giver);
END LOOP; END $reeve$";
