//! The tenant's migration role, which can log in only while a step runs the tenant's files.

use reeve_database::Error;
use reeve_database::identifiers::{Ident, RoleSuffix, literal};
use reeve_database::roles::expiring;
use reeve_database::scram::{quick_verifier, random_password, verifier};
use reeve_domain::TenantId;
use reeve_host::Host;
use reeve_host::sessions::personal_logins;
use sqlx::{Connection, PgConnection};
use tracing::warn;
use zeroize::Zeroizing;

/// Enables the role with a new password and logs in. Pass the session to [`close`].
pub(super) async fn open(host: &Host, tenant: &TenantId) -> Result<PgConnection, Error> {
    // An interrupted attempt may have left its session and its login.
    close_role(host, tenant).await?;
    let password = open_role(host, tenant, quick_verifier).await?;
    let session = host.server().as_migrator(tenant, &password).await;
    if session.is_err() {
        close_after_error(host, tenant).await;
    }
    session
}

/// Ends the session and disables the role, then returns the result of the work done in it. Read-only logins that the
/// work has let change data are disabled too.
pub(super) async fn close<T>(
    host: &Host,
    tenant: &TenantId,
    session: PgConnection,
    result: Result<T, Error>,
) -> Result<T, Error> {
    // A session that does not close is terminated below.
    let _ = session.close().await;
    let readers = personal_logins::disable_unsafe_readers(host, tenant).await;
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

pub(super) async fn close_after_error(host: &Host, tenant: &TenantId) {
    if let Err(error) = close_role(host, tenant).await {
        warn!(%error, "the migration role could not be disabled; its password expires in 15 minutes");
    }
}

/// Enables the role for a migration tool, whose pool may open several sessions. The database has five to spare.
pub(super) async fn open_for_tool(host: &Host, tenant: &TenantId) -> Result<Zeroizing<String>, Error> {
    let role = Ident::role(tenant, RoleSuffix::Mig).quoted();
    let limit = format!("ALTER ROLE {role} CONNECTION LIMIT 5");
    host.server().in_one_transaction("postgres", &[limit]).await?;
    // Some drivers insist on 4096 iterations.
    open_role(host, tenant, verifier).await
}

/// Makes the password valid for another 15 minutes.
pub(super) async fn renew(host: &Host, tenant: &TenantId) -> Result<(), Error> {
    let role = Ident::role(tenant, RoleSuffix::Mig).quoted();
    let renewed = format!("ALTER ROLE {role} VALID UNTIL {}", literal(&expiry(host).await?));
    host.server().in_one_transaction("postgres", &[renewed]).await
}

async fn expiry(host: &Host) -> Result<String, Error> {
    let query = sqlx::query_scalar("SELECT (now() + interval '15 minutes')::text");
    Ok(query.fetch_one(host.server()).await?)
}

async fn open_role(
    host: &Host,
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
    host.server()
        .in_one_transaction("postgres", &[opened + " BYPASSRLS"])
        .await?;
    Ok(password)
}

/// Takes the migration role's login away, and ends whoever is inside with it.
pub(crate) async fn close_role(host: &Host, tenant: &TenantId) -> Result<(), Error> {
    expiring::disable(host.server(), &Ident::role(tenant, RoleSuffix::Mig), 2).await
}
