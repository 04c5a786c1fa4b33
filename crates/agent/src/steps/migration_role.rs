//! The tenant's migration role, which can log in only while a step runs the tenant's files.

use reeve_domain::TenantId;
use sqlx::{Connection, PgConnection};
use tracing::warn;
use zeroize::Zeroizing;

use crate::postgres::identifiers::{Ident, RoleSuffix, literal};
use crate::postgres::{Error, Instance, expiring, quick_verifier, random_password, verifier};

/// Enables the role with a new password and logs in. Pass the session to [`close`].
pub(super) async fn open(host: &Instance, tenant: &TenantId) -> Result<PgConnection, Error> {
    // An interrupted attempt may have left its session and its login.
    close_role(host, tenant).await?;
    let password = open_role(host, tenant, quick_verifier).await?;
    let session = host.as_migrator(tenant, &password).await;
    if session.is_err() {
        close_after_error(host, tenant).await;
    }
    session
}

/// Ends the session and disables the role, then returns the result of the work done in it. Read-only logins that the
/// work has let change data are disabled too.
pub(super) async fn close<T>(
    host: &Instance,
    tenant: &TenantId,
    session: PgConnection,
    result: Result<T, Error>,
) -> Result<T, Error> {
    // A session that does not close is terminated below.
    let _ = session.close().await;
    let readers = crate::logins::disable_unsafe_readers(host, tenant).await;
    if result.is_ok() {
        let closed = close_role(host, tenant).await;
        closed.map_err(|error| error.of("the migration role could not be disabled"))?;
        readers.map_err(|error| error.of("read-only logins could not be checked"))?;
    } else {
        close_after_error(host, tenant).await;
        if let Err(error) = readers {
            warn!(%error, "read-only logins could not be checked; the agent keeps trying");
        }
    }
    result
}

pub(super) async fn close_after_error(host: &Instance, tenant: &TenantId) {
    if let Err(error) = close_role(host, tenant).await {
        warn!(%error, "the migration role could not be disabled; its password expires in 15 minutes");
    }
}

/// Enables the role for a migration tool, whose pool may open several sessions. The database has five to spare.
pub(super) async fn open_for_tool(host: &Instance, tenant: &TenantId) -> Result<Zeroizing<String>, Error> {
    let role = Ident::role(tenant, RoleSuffix::Mig).quoted();
    let limit = format!("ALTER ROLE {role} CONNECTION LIMIT 5");
    host.in_one_transaction("postgres", &[limit]).await?;
    // Some drivers insist on 4096 iterations.
    open_role(host, tenant, verifier).await
}

/// Makes the password valid for another 15 minutes.
pub(super) async fn renew(host: &Instance, tenant: &TenantId) -> Result<(), Error> {
    let role = Ident::role(tenant, RoleSuffix::Mig).quoted();
    let renewed = format!("ALTER ROLE {role} VALID UNTIL {}", literal(&expiry(host).await?));
    host.in_one_transaction("postgres", &[renewed]).await
}

async fn expiry(host: &Instance) -> Result<String, Error> {
    let query = sqlx::query_scalar("SELECT (now() + interval '15 minutes')::text");
    Ok(query.fetch_one(host).await?)
}

async fn open_role(
    host: &Instance,
    tenant: &TenantId,
    verifier: fn(&str) -> String,
) -> Result<Zeroizing<String>, Error> {
    let password = random_password();
    let until = expiry(host).await?;
    let opened = expiring::enable(
        &Ident::role(tenant, RoleSuffix::Mig),
        &verifier(&password),
        &until,
    );
    // It applies only while a session leaves the owner's role; see `schema::row_security`.
    host.in_one_transaction("postgres", &[opened + " BYPASSRLS"])
        .await?;
    Ok(password)
}

/// Takes the migration role's login away, and ends whoever is inside with it.
pub(crate) async fn close_role(host: &Instance, tenant: &TenantId) -> Result<(), Error> {
    expiring::disable(host, &Ident::role(tenant, RoleSuffix::Mig), 2).await
}
