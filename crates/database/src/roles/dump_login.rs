//! The login that dumps one tenant's databases on an external server.
//!
//! The login has the privileges of the tenant's own roles. It does not get `pg_read_all_data`, which would also give
//! access to unrelated databases. Each agent process has its own password for the login, and [`admit`] sets that
//! password. So only the process that most recently called [`admit`] can log in.

use super::{create_if_missing, joined};
use crate::admission;
use crate::error::Error;
use crate::identifiers::{Ident, literal, quoted};
use crate::server::Server;
use crate::server::adopted;
use crate::server::capabilities::Capability;

/// Makes the dump login a member of the tenant's roles. These roles include the tenant's logins, because a large
/// object belongs to the login that created it.
const JOIN: &str = "DO $reeve$ DECLARE one name; BEGIN FOR one IN SELECT rolname FROM pg_roles \
    WHERE rolname ~ '^$tenant(_ddl|_a|_b|_r[ow][0-9a-f]{12})?$' AND oid IN {our_roles} \
        AND oid NOT IN (SELECT roleid FROM pg_auth_members WHERE member = to_regrole('$tenant_dump')::oid) \
    LOOP EXECUTE format('GRANT %I TO $tenant_dump', one); END LOOP; END $reeve$";

/// Creates the dump login if it is missing, and lets it log in to the database.
pub(super) async fn admit(server: &Server, database: &str) -> Result<(), Error> {
    let (Some(tenant), Some(password)) =
        (server.tenant_of_database(database), server.dump_password(database))
    else {
        return Err(Error::permanent("BAD_ORDER", format!("{database} is not a tenant's database")));
    };
    adopted::refuse_foreign_database(server, &tenant).await?;
    let role = Ident::dump(&tenant);
    let name = role.quoted();
    let password = literal(&server.quick_password_value(&password));
    let mut login = format!("ALTER ROLE {name} LOGIN PASSWORD {password}");
    if server.capabilities().has(Capability::BypassRls) {
        login.push_str(" BYPASSRLS");
    }
    let statements = [
        admission::lock(&tenant),
        create_if_missing(role.as_str(), &joined(server, "NOLOGIN INHERIT")),
        server.fill(&JOIN.replace("$tenant", tenant.as_str())).0,
        login,
        format!("GRANT CONNECT ON DATABASE {} TO {name}", quoted(database)),
    ];
    server.execute_ending_blockers("postgres", &statements).await
}
