//! Rotates credentials: sets the next password on the inactive login, then retires the previous login.
//!
//! A session can block `ALTER ROLE` indefinitely by locking the catalog row of its own role. So the agent terminates a
//! role's sessions when it alters the role. For the active login, it terminates only the sessions that are altering a
//! role themselves.

use std::pin::pin;
use std::time::Duration;

use reeve_database::identifiers::{Ident, literal};
use reeve_database::provision::{large_objects, tenant_roles};
use reeve_database::tenant::{Slot, TenantSpec};
use reeve_database::{Capability, Error, Statement};
use reeve_host::failpoint::{self, Failpoint};
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_host::sessions::POLL_INTERVAL;
use sqlx::Connection;

use super::{Context, standbys};
use crate::credentials::Login;
use crate::hosting::{BLOCKED, Hosting};

/// The maximum number of attempts to alter a role. Each attempt waits at most 1.5 s for the lock.
const TRIES_MAX: u32 = 12;
const LOCK_NOT_AVAILABLE: &str = "55P03";
/// The SQLSTATE of "tuple concurrently updated". Another session changed the role's row while `ALTER ROLE` was waiting
/// for the lock.
const CHANGED_MEANWHILE: &str = "XX000";
/// The SQLSTATEs of a wrong password, and of a role that may not log in.
const LOGIN_REFUSED: [&str; 2] = ["28P01", NOT_ADMITTED];
const NOT_ADMITTED: &str = "28000";
/// How many times the active login's password is reset if a session keeps changing it.
const RESETS_MAX: u32 = 3;

/// Terminates all sessions of the role `$1`.
const END_ALL: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = $1";
/// Terminates only those sessions of the role `$1` that are altering a role, which no ordinary application does.
const END_ALTERING: &str = "SELECT pg_terminate_backend(a.pid) FROM pg_stat_activity a WHERE a.usename = $1 AND a.pid IN ( \
    SELECT l.pid FROM pg_locks l WHERE l.relation = 'pg_authid'::regclass AND l.mode = 'RowExclusiveLock')";

/// Sets the next password on the inactive login, verifies it, and waits for the standbys to replay the change.
pub(super) async fn prepare(context: &Context<'_>) -> StepResult {
    let (hosting, tenant, next) = (context.hosting, context.tenant, context.login()?);
    if next.slot == tenant.active_slot {
        return Err(Error::permanent("BAD_ORDER", "cannot set a new password on the login that is in use"));
    }
    let role = Ident::role(&tenant.id, next.slot.ending());
    // The agent saves a verifier's checksum on disk before it sets the verifier on the role. An earlier attempt may
    // have been interrupted in between, so also check that the two match.
    let was_set = can_log_in(hosting, &role).await?
        && has_saved_verifier(hosting, &role).await? != Some(false)
        && match hosting.as_tenant(&tenant.id, next.slot.ending(), &next.password).await {
            Ok(_) => true,
            Err(error) => error.code() == BLOCKED,
        };
    let mut proof = match was_set {
        true => Proof::of(format!("login {}: accepts the new password", role.as_str())),
        false => set(context, &role, next).await?,
    };
    // Skip this if the password has leaked, so that nothing delays its replacement.
    if !context.leaked {
        large_objects::share_between_logins(hosting.server(), &tenant.id).await?;
    }
    // If the password has leaked, do not wait for standbys. A standby that lacks the next password does less harm
    // than a leaked password that stays valid.
    let timeout = (!context.leaked).then_some(context.timeout);
    let standby_lines = match hosting {
        Hosting::Own(host) => standbys::wait_for_replay(host, timeout, None).await?,
        Hosting::External(external) => external.reader().wait_for_login(&tenant.id, next, timeout).await?,
    };
    proof.lines.extend(standby_lines);
    Ok(match was_set {
        true => Outcome::AlreadyTrue(proof),
        false => Outcome::Done(proof),
    })
}

/// Sets the next password on the inactive login, and logs in with it.
async fn set(context: &Context<'_>, role: &Ident, next: &Login) -> Result<Proof, Error> {
    let (hosting, tenant) = (context.hosting, context.tenant);
    let verifier = hosting.server().password_value(&next.password);
    let statements = tenant_roles::enable_login(hosting.server(), tenant, next.slot, &verifier);
    // Disable the login first, because its old password may have leaked and may still be valid.
    disable(hosting, role).await?;
    hosting.desired_logins().allow(&tenant.id, next.slot.ending(), &verifier)?;
    failpoint::at("prepare_login", false, Failpoint::WrittenDown).await;
    alter(hosting, role, END_ALL, &statements).await?;
    failpoint::at("prepare_login", false, Failpoint::Set).await;
    let tried = hosting.as_tenant(&tenant.id, next.slot.ending(), &next.password);
    let mut tried = match tried.await {
        Err(error) if error.code() == BLOCKED => {
            return Ok(Proof::of(format!(
                "login {}: password set, verified over TLS; the tenant is blocked, so no session was opened",
                role.as_str()
            )));
        }
        tried => tried?,
    };
    let (who, database): (String, String) =
        sqlx::query_as("SELECT session_user::text, current_database()::text").fetch_one(&mut tried).await?;
    // The result has already been read, so an error in closing does not matter.
    let _ = tried.close().await;
    if who != role.as_str() || database != hosting.server().database(&tenant.id) {
        return Err(Error::permanent("LOGIN", "the login reached the wrong role or database"));
    }
    Ok(Proof::of(format!("login {who}: password set, verified over TLS")))
}

/// Disables the inactive login, terminates its sessions on this server, and waits for the standbys to replay the
/// change.
pub(super) async fn retire(context: &Context<'_>) -> StepResult {
    close(context, Some(context.timeout)).await
}

/// Undoes `prepare` by disabling the inactive login. This does not wait for standbys, because no client was ever given
/// that login's new password.
pub(super) async fn undo_prepare(context: &Context<'_>) -> StepResult {
    close(context, None).await
}

async fn close(context: &Context<'_>, timeout: Option<Duration>) -> StepResult {
    let (hosting, tenant) = (context.hosting, context.tenant);
    let slot = tenant.active_slot.other();
    let role = Ident::role(&tenant.id, slot.ending());
    let could_log_in = can_log_in(hosting, &role).await?;
    let in_use = context.login.filter(|login| login.slot == tenant.active_slot);
    if let Some(in_use) = in_use.filter(|_| !context.leaked) {
        ensure_password(hosting, tenant, in_use).await?;
    }
    hosting.desired_logins().revoke(&tenant.id, slot.ending())?;
    let ended = disable(hosting, &role).await?;
    // If the old password has leaked, check the new password only after disabling the old login. The old login must
    // be disabled even if the check fails.
    if let Some(in_use) = in_use.filter(|_| context.leaked) {
        ensure_password(hosting, tenant, in_use).await?;
    }
    prove_one_is_left(hosting, tenant).await?;
    large_objects::share_between_logins(hosting.server(), &tenant.id).await?;
    let mut proof = Proof::of(format!(
        "login {}: disabled, {ended} sessions terminated; {} is the only one that is enabled",
        role.as_str(),
        Ident::role(&tenant.id, tenant.active_slot.ending()).as_str()
    ));
    // Only `undo_prepare` passes no timeout. In that case the login's password was never published, so the login can
    // have no session on a standby.
    let former = timeout.map(|_| &role);
    let standby_lines = match hosting {
        Hosting::Own(host) => standbys::wait_for_replay(host, timeout, former).await?,
        Hosting::External(external) => external.reader().wait_for_retirement(&role, timeout).await?,
    };
    proof.lines.extend(standby_lines);
    Ok(match could_log_in || ended > 0 {
        true => Outcome::Done(proof),
        false => Outcome::AlreadyTrue(proof),
    })
}

/// Disables a login, and returns how many of its sessions were terminated.
pub(crate) async fn disable(hosting: &Hosting, role: &Ident) -> Result<u64, Error> {
    let statement = [format!("ALTER ROLE {} NOLOGIN PASSWORD NULL", role.quoted())];
    let mut ended = alter(hosting, role, END_ALL, &statement).await?;
    ended += end(hosting, role, END_ALL).await?;
    hosting.end_all_of(std::slice::from_ref(role)).await?;
    // A session may have set a new password before it was terminated.
    alter(hosting, role, END_ALL, &statement).await?;
    Ok(ended)
}

/// Verifies the active login's password, and resets it if one of the tenant's sessions has changed it.
///
/// Succeeds even if a session keeps changing the password. Such a session locks out only its own tenant, whereas a
/// failure here would leave the former login enabled.
async fn ensure_password(hosting: &Hosting, tenant: &TenantSpec, in_use: &Login) -> Result<(), Error> {
    let ending = in_use.slot.ending();
    let role = Ident::role(&tenant.id, ending);
    for _ in 0..RESETS_MAX {
        if check_password(hosting, tenant, in_use).await? {
            return Ok(());
        }
        let verifier = hosting.server().password_value(&in_use.password);
        hosting.desired_logins().allow(&tenant.id, ending, &verifier)?;
        let reset = format!("ALTER ROLE {} LOGIN PASSWORD {}", role.quoted(), literal(&verifier));
        alter(hosting, &role, END_ALTERING, &[reset]).await?;
    }
    Ok(())
}

/// Logs in, and returns whether the role has the verifier that the agent set. Hitting the connection limit does not
/// count as an error.
async fn check_password(hosting: &Hosting, tenant: &TenantSpec, login: &Login) -> Result<bool, Error> {
    let ending = login.slot.ending();
    let refused = match hosting.as_tenant(&tenant.id, ending, &login.password).await {
        Ok(tried) => {
            // The login worked, so an error in closing does not matter.
            let _ = tried.close().await;
            None
        }
        Err(error) if error.is_full() || error.code() == BLOCKED => None,
        Err(error) if LOGIN_REFUSED.contains(&error.code()) => Some(error),
        Err(error) => return Err(error),
    };
    let role = Ident::role(&tenant.id, ending);
    match (refused, has_saved_verifier(hosting, &role).await?) {
        // The verifier is already right, so resetting it would not help.
        (Some(error), Some(true)) => Err(error),
        (_, Some(has_verifier)) => Ok(has_verifier),
        // Resetting would not help either if the server's own rules refuse the login.
        (Some(error), None) if error.code() == NOT_ADMITTED && can_log_in(hosting, &role).await? => {
            Err(error)
        }
        (refused, None) => Ok(refused.is_none()),
    }
}

/// Whether the role can log in and has the verifier that the agent set. Returns `None` if the agent's account cannot
/// read verifiers.
async fn has_saved_verifier(hosting: &Hosting, role: &Ident) -> Result<Option<bool>, Error> {
    if !hosting.server().capabilities().has(Capability::ReadVerifiers) {
        return Ok(None);
    }
    let same: i64 = sqlx::query_scalar(
        "SELECT count(*) FROM pg_authid WHERE rolname = $1 AND rolcanlogin \
         AND encode(sha256(convert_to(rolpassword, 'UTF8')), 'hex') = $2",
    )
    .bind(role.as_str())
    .bind(hosting.desired_logins().checksums().remove(role.as_str()))
    .fetch_one(hosting.server())
    .await?;
    Ok(Some(same == 1))
}

/// Verifies that only the active login can log in. If the agent's account can read password verifiers, this also
/// checks that the inactive login has no password.
async fn prove_one_is_left(hosting: &Hosting, tenant: &TenantSpec) -> Result<(), Error> {
    let names = [Slot::A, Slot::B].map(|slot| Ident::role(&tenant.id, slot.ending()).as_str().to_owned());
    let usable: Vec<String> = sqlx::query_scalar(hosting.server().fill(
        "SELECT rolname::text FROM {roles} WHERE rolname::text = ANY ($1) \
         AND (rolcanlogin OR rolpassword <> '********')",
    ))
    .bind(&names[..])
    .fetch_all(hosting.server())
    .await?;
    let in_use = Ident::role(&tenant.id, tenant.active_slot.ending());
    match usable.as_slice() {
        [only] if only == in_use.as_str() => Ok(()),
        others => Err(Error::retry(
            "LOGIN",
            format!(
                "{} should be the only usable login, but these are usable: {}",
                in_use.as_str(),
                others.join(" ")
            ),
        )),
    }
}

async fn can_log_in(hosting: &Hosting, role: &Ident) -> Result<bool, Error> {
    let can: Option<bool> = sqlx::query_scalar("SELECT rolcanlogin FROM pg_roles WHERE rolname = $1")
        .bind(role.as_str())
        .fetch_optional(hosting.server())
        .await?;
    can.ok_or_else(|| Error::permanent("ROLES", format!("role {} does not exist", role.as_str())))
}

/// Alters the role, and returns how many sessions were terminated.
///
/// While `ALTER ROLE` waits for the lock on the role's row, the query `in_the_way` terminates the blocking sessions. A
/// new session cannot take the lock first, because it queues after the waiting `ALTER ROLE`.
async fn alter(
    hosting: &Hosting,
    role: &Ident,
    in_the_way: &'static str,
    statements: &[Statement],
) -> Result<u64, Error> {
    let mut ended = 0;
    for tried in 0..TRIES_MAX {
        if tried > 0 {
            ended += end(hosting, role, in_the_way).await?;
        }
        let mut altering = pin!(hosting.server().in_one_transaction("postgres", statements));
        let altered = loop {
            tokio::select! {
                altered = &mut altering => break altered,
                () = tokio::time::sleep(POLL_INTERVAL) => ended += end(hosting, role, in_the_way).await?,
            }
        };
        match altered {
            Err(error) if [LOCK_NOT_AVAILABLE, CHANGED_MEANWHILE].contains(&error.code()) => {}
            altered => return altered.map(|()| ended),
        }
    }
    Err(Error::retry(LOCK_NOT_AVAILABLE, format!("role {} is locked by another transaction", role.as_str())))
}

/// Runs a query that terminates some of the role's sessions, and returns how many it found.
async fn end(hosting: &Hosting, role: &Ident, those: &'static str) -> Result<u64, Error> {
    let found = sqlx::query(those).bind(role.as_str()).fetch_all(hosting.server()).await?;
    Ok(found.len() as u64)
}
