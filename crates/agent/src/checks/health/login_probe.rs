//! Logs in as a tenant the way its services do: over TLS, with its password, to its own database.

use std::collections::BTreeMap;
use std::time::Duration;

use reeve_database::Error;
use reeve_database::identifiers::{Ident, RoleSuffix};
use reeve_domain::TenantId;
use reeve_domain::tenant::readiness::Cause;
use sqlx::{Connection, PgConnection};
use tokio::time::Instant;

use super::password_cache::PasswordCache;
use super::rejections::Rejection;
use crate::credentials::Login;
use crate::hosting::{BLOCKED, Hosting};

/// A login that takes longer counts as failed.
const TIMEOUT: Duration = Duration::from_secs(3);
/// PostgreSQL's `invalid_password`.
pub(super) const WRONG_PASSWORD: &str = "28P01";
const CAN_LOG_IN: &str = "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = $1 AND rolcanlogin)";

/// The result of a successful login probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LoginSuccess {
    pub took: Duration,
    pub schema_version: Option<u32>,
}

/// Whether the tenant should be probed: it has an enabled login, and the server has rules that let it connect.
///
/// On an external server, a tenant is probed even if it has no login in `logins`, because the probe must detect a
/// login that was lost in a failover. For such a server, `logins` is read from the catalog, so a lost login is missing
/// from `logins` too.
pub(super) fn is_served(hosting: &Hosting, logins: &BTreeMap<String, String>, tenant: &TenantId) -> bool {
    let has = |ending| logins.contains_key(Ident::role(tenant, ending).as_str());
    let has_login = has(RoleSuffix::A) || has(RoleSuffix::B);
    (has_login || hosting.external().is_some()) && hosting.has_rules(tenant)
        || loss_of(hosting, tenant).is_some()
}

pub(super) fn loss_of(hosting: &Hosting, tenant: &TenantId) -> Option<Error> {
    hosting.external()?.admission().loss_of(tenant)
}

/// Probes the login. Returns `None` if the registry returns no password.
///
/// If PostgreSQL rejects the cached password, the password may have been rotated. The probe then fetches the password
/// again, unless the password from a recent fetch was rejected too. It retries if the password has changed.
pub(super) async fn probe(
    hosting: &Hosting,
    passwords: &PasswordCache,
    tenant: &TenantId,
) -> Option<Result<LoginSuccess, Error>> {
    if let Some(loss) = loss_of(hosting, tenant) {
        return Some(Err(loss));
    }
    let now = Instant::now();
    let login = passwords.login(tenant, now).await?;
    let mut tried = try_once(hosting, tenant, &login).await;
    let is_refused = matches!(&tried, Err(error) if error.code() == WRONG_PASSWORD);
    if is_refused && passwords.may_refetch(tenant, now) {
        let fetched = passwords.fetch(tenant, now).await?;
        if fetched.password != login.password {
            tried = try_once(hosting, tenant, &fetched).await;
        }
    }
    if tried.is_ok() {
        passwords.note_accepted(tenant);
    }
    Some(tried)
}

async fn try_once(hosting: &Hosting, tenant: &TenantId, login: &Login) -> Result<LoginSuccess, Error> {
    let began = Instant::now();
    let attempt = async {
        let ending = login.slot.ending();
        if is_blocked_externally(hosting, tenant, ending).await? {
            return Ok(LoginSuccess { took: began.elapsed(), schema_version: None });
        }
        let mut session = match hosting.as_tenant(tenant, ending, &login.password).await {
            // Count this as a success: the password is right, and the tenant is blocked on purpose.
            Err(error) if error.code() == BLOCKED => {
                return Ok(LoginSuccess { took: began.elapsed(), schema_version: None });
            }
            opened => opened?,
        };
        sqlx::query("SELECT 1").execute(&mut session).await?;
        let took = began.elapsed();
        let schema_version = schema_version(&mut session).await;
        // The probe has its result, so an error in closing does not matter.
        let _ = session.close().await;
        Ok(LoginSuccess { took, schema_version })
    };
    let in_time = tokio::time::timeout(TIMEOUT, attempt).await;
    in_time.unwrap_or_else(|_| Err(Error::retry("TIMEOUT", "the login probe timed out")))
}

/// Whether an external server has this login enabled, but refuses the tenant on purpose. Trying the login would only
/// write an error to the provider's log.
async fn is_blocked_externally(
    hosting: &Hosting,
    tenant: &TenantId,
    ending: RoleSuffix,
) -> Result<bool, Error> {
    if !hosting.external().is_some_and(|external| external.admission().is_blocked(tenant)) {
        return Ok(false);
    }
    let role = Ident::role(tenant, ending);
    Ok(sqlx::query_scalar::<_, bool>(CAN_LOG_IN).bind(role.as_str()).fetch_one(hosting.server()).await?)
}

/// The schema version in `_reeve.schema_migrations`, read with the tenant's own login. `None` on any error, since the
/// tenant may have locked or edited that table.
async fn schema_version(session: &mut PgConnection) -> Option<u32> {
    let found: Result<Option<i32>, _> = sqlx::query_scalar(
        "SELECT max(number) FROM (SELECT number::int, row_number() OVER (ORDER BY number::int) AS place \
         FROM _reeve.schema_migrations WHERE kind::text = 'version' AND number::int > 0) v WHERE number = place",
    )
    .fetch_one(session)
    .await;
    u32::try_from(found.ok()??).ok()
}

/// Returns why PostgreSQL rejected the role, or `None` if the login failed in another way.
pub(super) fn rejection(error: &Error) -> Option<Rejection> {
    match error.code() {
        WRONG_PASSWORD => Some(Rejection::WrongPassword),
        "28000" => Some(Rejection::Disabled),
        _ => None,
    }
}

/// Classifies a failed login.
pub(super) fn cause(error: &Error) -> (Cause, String) {
    let code = error.code();
    let cause = match code {
        "53300" => Cause::Full,
        "RESTORE_LOST" => Cause::Schema,
        // The database does not exist or accepts no connections, or the role lacks CONNECT.
        "3D000" | "55000" | "42501" | "TENANT_LOST" => Cause::LoginRefused,
        code if code.starts_with("28") => Cause::LoginRefused,
        _ => Cause::Unreachable,
    };
    (cause, format!("{code}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_codes_map_to_the_right_causes() {
        let of = |code| cause(&Error::permanent(code, "no")).0;
        assert_eq!(of("53300"), Cause::Full);
        for code in ["28000", "28P01", "3D000", "42501", "55000"] {
            assert_eq!(of(code), Cause::LoginRefused, "{code}");
        }
        for code in ["CONNECTION", "TIMEOUT", "57P03", "XX000"] {
            assert_eq!(of(code), Cause::Unreachable, "{code}");
        }
    }
}
