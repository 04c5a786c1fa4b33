//! Removes what an external group's agents left on a server, once the server has been taken over.
//!
//! | Until now | From now on |
//! |---|---|
//! | The former account had the privileges of all of Reeve's roles | It has none, because the HBA rules refuse the members of those roles |
//! | A suspended tenant lacked `CONNECT` | It has `CONNECT`, and the HBA rules refuse it |
//! | Each tenant had a dump login | The dump role reads all databases |
//! | The former account owned the agent's schema, or could not revoke privileges on built-in objects | As on any server that the agent runs |

use reeve_domain::TenantId;
use sqlx::Connection;
use tracing::warn;

use crate::error::Error;
use crate::identifiers::{Ident, RoleSuffix, ours};
use crate::provision::database_settings::CREATE_LARGE_OBJECTS;
use crate::schema::privileges::partitions;
use crate::server::Server;
use crate::{admission, adoption, agent_schema, provision};

const FORMER_ACCOUNTS: &str = "SELECT DISTINCT pg_get_userbyid(member)::text FROM pg_auth_members \
    WHERE roleid = to_regrole($1)::oid AND member NOT IN {our_roles} AND pg_get_userbyid(member) <> session_user";
/// The statements that take Reeve's roles and databases from the accounts `$1`.
const DISMISSAL: &str = include_str!("conversion.sql");
const IN_SERVICE: &str = "SELECT left(rolname, 14) FROM pg_shdescription, pg_get_userbyid(objoid) AS rolname \
    WHERE classoid = 'pg_authid'::regclass AND description = $1 AND rolname ~ '^t_[0-9a-f]{12}_mig$' \
        AND (objoid IN {our_roles}) IS TRUE ORDER BY 1";
/// The databases of the tenant `$1`, including those that an undo could put back into service.
const DATABASES: &str = "SELECT datname::text FROM {databases} d \
    WHERE left(known_as, 14) = $1 AND oid IN {our_databases} AND datconnlimit <> -2";
/// Revokes what `provision::schema_grants` revokes if the account is a superuser. Old logins keep it.
const CLOSE_BUILT_INS: &str = "DO $reeve$ DECLARE former regrole := to_regrole('$tenant_former'); BEGIN
    IF has_language_privilege('public', 'plpgsql', 'USAGE') THEN
        REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC;
        EXECUTE 'GRANT USAGE ON LANGUAGE plpgsql TO ' || concat_ws(', ', '$tenant_ddl', former);
    END IF;
    IF has_function_privilege('public', 'lo_create(oid)', 'EXECUTE') THEN
        REVOKE EXECUTE ON FUNCTION $functions FROM PUBLIC;
        IF former IS NOT NULL THEN GRANT EXECUTE ON FUNCTION $functions TO $tenant_former; END IF;
    END IF;
    IF to_regrole('$tenant_dump') IS NOT NULL THEN DROP OWNED BY $tenant_dump; END IF;
END $reeve$";

/// Converts the server. Safe to repeat, and does nothing on a server that never was external.
///
/// A damaged tenant must not keep the server from starting. It is only logged, and the next call tries it again.
pub async fn take_from_external(server: &Server) -> Result<(), Error> {
    let Some(mark) = server.mark_role() else {
        return Ok(());
    };
    server.load_adopted().await?;
    Box::pin(dismiss_accounts(server, mark)).await?;
    let marked = sqlx::query_scalar(server.fill(IN_SERVICE)).bind(admission::IN_SERVICE);
    let marked: Vec<String> = marked.fetch_all(server).await?;
    for tenant in marked.iter().filter_map(|id| TenantId::parse(id).ok()) {
        if let Err(error) = Box::pin(convert(server, &tenant)).await {
            warn!(%tenant, %error, "cannot convert a tenant of the former external group; restart the agent to try again");
        }
    }
    Ok(())
}

/// One transaction does all of it, so that an account that is an old login too never lacks its privileges.
async fn dismiss_accounts(server: &Server, mark: &str) -> Result<(), Error> {
    let accounts = sqlx::query_scalar(server.fill(FORMER_ACCOUNTS)).bind(mark);
    let accounts: Vec<String> = accounts.fetch_all(server).await?;
    let mut statements: Vec<String> =
        sqlx::query_scalar(server.fill(DISMISSAL)).bind(&accounts).fetch_all(server).await?;
    statements.extend(adoption::replace_accounts(server, &accounts).await?);
    if statements.is_empty() {
        return Ok(());
    }
    server.execute_ending_blockers("postgres", &statements).await
}

async fn convert(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    if provision::exists(server, tenant).await? {
        admission::set(server, tenant, true).await?;
        adoption::take_built_ins(server, tenant).await?;
    }
    let databases = sqlx::query_scalar(server.fill(DATABASES)).bind(tenant.as_str());
    let databases: Vec<String> = databases.fetch_all(server).await?;
    let close =
        CLOSE_BUILT_INS.replace("$tenant", tenant.as_str()).replace("$functions", CREATE_LARGE_OBJECTS);
    for database in databases {
        let mut session = server.control_even_if_closed(&database).await?;
        let mut statements = vec![
            "SET LOCAL lock_timeout = '2s'".to_owned(),
            agent_schema::TAKE_OVER.to_owned(),
            close.clone(),
        ];
        statements.extend(partitions::renewal(server, &mut session).await?);
        sqlx::raw_sql(ours(statements.join(";\n"))).execute(&mut session).await?;
        let _ = session.close().await;
    }
    let last = [
        format!("DROP ROLE IF EXISTS {}", Ident::dump(tenant).quoted()),
        format!("COMMENT ON ROLE {} IS NULL", Ident::role(tenant, RoleSuffix::Mig).quoted()),
    ];
    server.execute_ending_blockers("postgres", &last).await
}
