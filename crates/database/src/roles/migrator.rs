//! The tenant's migration role, which can log in only while the tenant's migrations run.

use reeve_domain::TenantId;
use sqlx::PgConnection;
use tracing::warn;
use zeroize::Zeroizing;

use super::expiring;
use crate::error::Error;
use crate::identifiers::{Ident, RoleSuffix, literal, ours};
use crate::scram::random_password;
use crate::server::Server;
use crate::server::capabilities::Capability;

/// The role's usual connection limit.
const CONNECTIONS: u32 = 2;

/// Enables the role with a new password and logs in. Call [`disable`] afterwards.
pub async fn open(server: &Server, tenant: &TenantId) -> Result<PgConnection, Error> {
    // An interrupted attempt may have left a session open and the role enabled.
    let is_at_rest = format!(
        "SELECT EXISTS (SELECT FROM pg_roles WHERE oid = to_regrole($1) AND NOT rolcanlogin AND rolconnlimit = \
         {CONNECTIONS}) AND NOT EXISTS ({})",
        expiring::SESSIONS
    );
    let is_at_rest = sqlx::query_scalar(ours(is_at_rest)).bind(Ident::role(tenant, RoleSuffix::Mig).quoted());
    let is_at_rest: bool = is_at_rest.fetch_one(server).await?;
    if !is_at_rest {
        disable(server, tenant).await?;
    }
    let password = enable(server, tenant, Server::quick_password_value).await?;
    let session = server.as_migrator(tenant, &password).await;
    if session.is_err() {
        disable_after_error(server, tenant).await;
    }
    session
}

/// Like [`open`], but disables further logins as soon as the session is open. Use this function for work that may take
/// hours.
pub async fn open_once(server: &Server, tenant: &TenantId) -> Result<PgConnection, Error> {
    let session = open(server, tenant).await?;
    expiring::refuse_logins(server, &Ident::role(tenant, RoleSuffix::Mig), CONNECTIONS).await?;
    Ok(session)
}

/// Like [`disable`], for a caller that already has an error to return. A failure to disable the role is only logged,
/// so that it does not replace the caller's error.
pub async fn disable_after_error(server: &Server, tenant: &TenantId) {
    if let Err(error) = disable(server, tenant).await {
        warn!(%error, "the migration role could not be disabled; its password expires in 15 minutes");
    }
}

/// Enables the role for a migration tool, whose pool may open several sessions. The database's connection limit
/// includes five spare connections for these sessions.
pub async fn enable_for_tool(server: &Server, tenant: &TenantId) -> Result<Zeroizing<String>, Error> {
    let role = Ident::role(tenant, RoleSuffix::Mig).quoted();
    let limit = format!("ALTER ROLE {role} CONNECTION LIMIT 5");
    server.in_one_transaction("postgres", &[limit]).await?;
    // Do not use a quick verifier, because some drivers require SCRAM's standard 4096 iterations.
    enable(server, tenant, Server::password_value).await
}

/// Makes the password valid for another 15 minutes.
pub async fn renew(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    let role = Ident::role(tenant, RoleSuffix::Mig).quoted();
    let renewed = format!("ALTER ROLE {role} VALID UNTIL {}", literal(&expiry(server).await?));
    server.in_one_transaction("postgres", &[renewed]).await
}

async fn expiry(server: &Server) -> Result<String, Error> {
    let query = sqlx::query_scalar("SELECT (now() + interval '15 minutes')::text");
    Ok(query.fetch_one(server).await?)
}

async fn enable(
    server: &Server,
    tenant: &TenantId,
    value_of: fn(&Server, &str) -> String,
) -> Result<Zeroizing<String>, Error> {
    let password = random_password();
    let until = expiry(server).await?;
    let value = value_of(server, &password);
    let mut opened = expiring::enable(&Ident::role(tenant, RoleSuffix::Mig), &value, &until);
    if server.capabilities().has(Capability::BypassRls) {
        // `BYPASSRLS` takes effect only while a session is not acting as the owner role; see `schema::row_security`.
        opened.push_str(" BYPASSRLS");
    }
    server.execute_ending_blockers("postgres", &[opened]).await?;
    Ok(password)
}

/// Stops the migration role from logging in, and ends its sessions.
pub async fn disable(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    expiring::disable(server, &Ident::role(tenant, RoleSuffix::Mig), CONNECTIONS).await
}
