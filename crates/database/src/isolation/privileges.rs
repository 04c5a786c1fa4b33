//! Asks PostgreSQL what a tenant's logins may do, without trying it.
//!
//! On an external server this query replaces the periodic probe. Each refused attempt of a probe would write an error
//! to the provider's log.

use reeve_domain::TenantId;

use crate::error::Error;
use crate::server::Server;

/// Selects one thing that an enabled login of tenant `$1` may do, but should not.
const FORBIDDEN: &str = "SELECT what FROM pg_roles l, LATERAL ( \
        SELECT 'use special role attributes' \
            WHERE l.rolsuper OR l.rolcreaterole OR l.rolcreatedb OR l.rolreplication OR l.rolbypassrls \
        UNION ALL SELECT 'become role ' || r.rolname FROM pg_roles r \
            WHERE r.rolname = ANY (ARRAY[{account}, {owner}, $1 || '_ddl', $1 || '_mig']::name[]) \
            AND pg_has_role(l.oid, r.oid, 'MEMBER') \
        UNION ALL SELECT 'connect to database ' || d.datname FROM {databases} d \
            WHERE d.oid IN {our_databases} AND d.datallowconn AND left(d.known_as, 14) <> $1 \
            AND has_database_privilege(l.oid, d.oid, 'CONNECT') \
        UNION ALL SELECT 'read passwords' WHERE has_column_privilege(l.oid, 'pg_authid', 'rolpassword', 'SELECT') \
        UNION ALL SELECT 'create schemas or temporary tables' \
            WHERE has_database_privilege(l.oid, current_database(), 'CREATE, TEMPORARY') \
        UNION ALL SELECT 'create objects in the schema public' \
            WHERE has_schema_privilege(l.oid, to_regnamespace('public')::oid, 'CREATE') \
        UNION ALL SELECT 'call ' || p.oid::regprocedure::text FROM pg_proc p \
            WHERE p.proname IN ('pg_read_file', 'pg_read_binary_file', 'lo_import', 'lo_export') AND p.oid < 16384 \
            AND has_function_privilege(l.oid, p.oid, 'EXECUTE') \
    ) AS forbidden (what) \
    WHERE l.rolname = ANY (ARRAY[$1 || '_a', $1 || '_b']::name[]) AND l.rolcanlogin ORDER BY 1 LIMIT 1";

/// Fails with the code `LEAK` if the tenant's logins have a privilege that reaches beyond the tenant's own rows.
pub async fn check(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    let mut session = server.control(&server.database(tenant)).await?;
    let query = sqlx::query_scalar::<_, String>(server.fill(FORBIDDEN)).bind(tenant.as_str());
    match query.fetch_optional(&mut session).await? {
        Some(what) => Err(Error::permanent("LEAK", format!("the tenant's login may {what}"))),
        None => Ok(()),
    }
}
