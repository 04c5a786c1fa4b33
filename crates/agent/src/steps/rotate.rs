//! Rotates credentials: sets the next password on the inactive login, then retires the previous login.
//!
//! A session may hold its own role's row locked for as long as it likes; whoever does is ended, and of the login in use
//! nobody else.

use std::pin::pin;
use std::time::Duration;

use reeve_database::identifiers::{Ident, literal};
use reeve_database::scram::verifier;
use reeve_database::tenant::{Slot, TenantSpec};
use reeve_database::{Error, Statement};
use reeve_host::Host;
use reeve_host::failpoint::{self, Failpoint};
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_host::sessions::{POLL_INTERVAL, end_all_of};
use sqlx::Connection;

use super::{Context, standbys};
use crate::credentials::Login;

/// Tries at its row; each waits for 1.5 s at the most.
const TRIES_MAX: u32 = 12;
const LOCK_NOT_AVAILABLE: &str = "55P03";
/// "tuple concurrently updated": who held the row has changed it.
const CHANGED_MEANWHILE: &str = "XX000";
/// For its password, or because it may not log in at all.
const TURNED_AWAY: [&str; 2] = ["28P01", "28000"];
/// How often the login in use is given its password, if somebody alters it each time.
const GIVEN_MAX: u32 = 3;

/// Ends all that are inside with a login. `$1`: its role.
const INSIDE: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = $1";
/// Ends those of them that are altering a role: nobody who serves patients does.
const ALTERING: &str = "SELECT pg_terminate_backend(a.pid) FROM pg_stat_activity a WHERE a.usename = $1 AND a.pid IN ( \
    SELECT l.pid FROM pg_locks l WHERE l.relation = 'pg_authid'::regclass AND l.mode = 'RowExclusiveLock')";

/// The login that rests lets in with the next password, over TLS, as itself; and so it does on every standby.
pub(super) async fn prepare(context: &Context<'_>) -> StepResult {
    let (host, tenant, next) = (context.host, context.tenant, context.login()?);
    if next.slot == tenant.active_slot {
        return Err(Error::permanent(
            "BAD_ORDER",
            "cannot set a new password on the login that is in use",
        ));
    }
    let role = Ident::role(&tenant.id, next.slot.ending());
    // A try that was cut off may have written a password down that was never set.
    let was_set = can_log_in(host, &role).await?
        && is_as_given(host, &role).await?
        && host
            .as_tenant(&tenant.id, next.slot.ending(), &next.password)
            .await
            .is_ok();
    let mut proof = match was_set {
        true => Proof::of(format!("login {}: accepts the new password", role.as_str())),
        false => set(context, &role, next).await?,
    };
    // A standby that does not know the next password yet does less harm than a leaked one that is in force.
    let timeout = (!context.leaked).then_some(context.timeout);
    let standby_lines = standbys::follow(context, timeout, None).await?;
    proof.lines.extend(standby_lines);
    Ok(match was_set {
        true => Outcome::AlreadyTrue(proof),
        false => Outcome::Done(proof),
    })
}

/// Sets the next password on the login that rests, and comes in with it.
async fn set(context: &Context<'_>, role: &Ident, next: &Login) -> Result<Proof, Error> {
    let (host, tenant) = (context.host, context.tenant);
    let verifier = verifier(&next.password);
    let name = role.quoted();
    // Whatever it kept from its last time in use is gone.
    let statements = [
        format!("ALTER ROLE {name} RESET ALL"),
        format!(
            "ALTER ROLE {name} IN DATABASE {} RESET ALL",
            Ident::of(&tenant.id).quoted()
        ),
        format!(
            "ALTER ROLE {name} LOGIN PASSWORD {} CONNECTION LIMIT {} VALID UNTIL 'infinity'",
            literal(&verifier),
            tenant.connection_limit
        ),
    ];
    // It may be one that leaked and was never retired.
    take_away(host, role).await?;
    host.desired_logins()
        .allow(&tenant.id, next.slot.ending(), &verifier)?;
    failpoint::at("prepare_login", false, Failpoint::WrittenDown).await;
    alter(host, role, INSIDE, &statements).await?;
    failpoint::at("prepare_login", false, Failpoint::Set).await;
    let mut tried = host
        .as_tenant(&tenant.id, next.slot.ending(), &next.password)
        .await?;
    let (who, database): (String, String) =
        sqlx::query_as("SELECT session_user::text, current_database()::text")
            .fetch_one(&mut tried)
            .await?;
    // The answer is here; how the session ends changes nothing.
    let _ = tried.close().await;
    if who != role.as_str() || database != tenant.id.as_str() {
        return Err(Error::permanent(
            "LOGIN",
            "the login reached the wrong role or database",
        ));
    }
    Ok(Proof::of(format!("login {who}: password set, verified over TLS")))
}

/// The login that is not in use lets nobody in, on no standby either, and nobody is inside with it here.
pub(super) async fn retire(context: &Context<'_>) -> StepResult {
    close(context, Some(context.timeout)).await
}

/// Before it is published, the login that rests is the one that was prepared. Nobody has its password: no standby that is
/// behind holds this up.
pub(super) async fn take_back(context: &Context<'_>) -> StepResult {
    close(context, None).await
}

async fn close(context: &Context<'_>, timeout: Option<Duration>) -> StepResult {
    let (host, tenant) = (context.host, context.tenant);
    let slot = tenant.active_slot.other();
    let role = Ident::role(&tenant.id, slot.ending());
    let could_log_in = can_log_in(host, &role).await?;
    let in_use = context.login.filter(|login| login.slot == tenant.active_slot);
    if let Some(in_use) = in_use.filter(|_| !context.leaked) {
        lets_in(host, tenant, in_use).await?;
    }
    host.desired_logins().revoke(&tenant.id, slot.ending())?;
    let ended = take_away(host, &role).await?;
    // What has leaked is closed first, whatever may be wrong with its successor.
    if let Some(in_use) = in_use.filter(|_| context.leaked) {
        lets_in(host, tenant, in_use).await?;
    }
    prove_one_is_left(host, tenant).await?;
    let mut proof = Proof::of(format!(
        "login {}: disabled, {ended} sessions terminated; {} is the only one",
        role.as_str(),
        Ident::role(&tenant.id, tenant.active_slot.ending()).as_str()
    ));
    // Nobody came in anywhere with a password that was not published.
    let former = timeout.map(|_| &role);
    let standby_lines = standbys::follow(context, timeout, former).await?;
    proof.lines.extend(standby_lines);
    Ok(match could_log_in || ended > 0 {
        true => Outcome::Done(proof),
        false => Outcome::AlreadyTrue(proof),
    })
}

/// Nobody comes in with a login any more, and nobody is inside with it; how many sessions were ended.
async fn take_away(host: &Host, role: &Ident) -> Result<u64, Error> {
    let statement = [format!("ALTER ROLE {} NOLOGIN PASSWORD NULL", role.quoted())];
    let mut ended = alter(host, role, INSIDE, &statement).await?;
    ended += end(host, role, INSIDE).await?;
    end_all_of(host, std::slice::from_ref(role)).await?;
    // Who was inside until now may have given itself a password again.
    alter(host, role, INSIDE, &statement).await?;
    Ok(ended)
}

/// The login in use lets in with the password that it was given. Whoever is inside with it may have altered it: then it is
/// given again. Who alters it each time shuts out nobody but itself, and keeps no former login by that.
async fn lets_in(host: &Host, tenant: &TenantSpec, in_use: &Login) -> Result<(), Error> {
    let ending = in_use.slot.ending();
    let role = Ident::role(&tenant.id, ending);
    for _ in 0..GIVEN_MAX {
        if comes_in_as_given(host, tenant, in_use).await? {
            return Ok(());
        }
        let verifier = verifier(&in_use.password);
        host.desired_logins().allow(&tenant.id, ending, &verifier)?;
        let give = format!(
            "ALTER ROLE {} LOGIN PASSWORD {}",
            role.quoted(),
            literal(&verifier)
        );
        alter(host, &role, ALTERING, &[give]).await?;
    }
    Ok(())
}

/// Comes in with a login: false when it has another password than it was given. One without a free seat is in use.
async fn comes_in_as_given(host: &Host, tenant: &TenantSpec, login: &Login) -> Result<bool, Error> {
    let ending = login.slot.ending();
    let refused = match host.as_tenant(&tenant.id, ending, &login.password).await {
        Ok(tried) => {
            // It has let in; how the session ends changes nothing.
            let _ = tried.close().await;
            None
        }
        Err(error) if error.is_full() => None,
        Err(error) if TURNED_AWAY.contains(&error.code()) => Some(error),
        Err(error) => return Err(error),
    };
    let has_it = is_as_given(host, &Ident::role(&tenant.id, ending)).await?;
    match refused {
        // To give it the same once more would not help.
        Some(error) if has_it => Err(error),
        _ => Ok(has_it),
    }
}

/// Whether a role may log in, and has the verifier that it was given.
async fn is_as_given(host: &Host, role: &Ident) -> Result<bool, Error> {
    let same: i64 = sqlx::query_scalar(
        "SELECT count(*) FROM pg_authid WHERE rolname = $1 AND rolcanlogin \
         AND encode(sha256(convert_to(rolpassword, 'UTF8')), 'hex') = $2",
    )
    .bind(role.as_str())
    .bind(host.desired_logins().checksums().remove(role.as_str()))
    .fetch_one(host.server())
    .await?;
    Ok(same == 1)
}

/// Of the two logins the one in use can log in, and the other neither can nor has a password.
async fn prove_one_is_left(host: &Host, tenant: &TenantSpec) -> Result<(), Error> {
    let names = [Slot::A, Slot::B].map(|slot| Ident::role(&tenant.id, slot.ending()).as_str().to_owned());
    let usable: Vec<String> = sqlx::query_scalar(
        "SELECT rolname::text FROM pg_authid WHERE rolname::text = ANY ($1) \
         AND (rolcanlogin OR rolpassword IS NOT NULL)",
    )
    .bind(&names[..])
    .fetch_all(host.server())
    .await?;
    let in_use = Ident::role(&tenant.id, tenant.active_slot.ending());
    match usable.as_slice() {
        [only] if only == in_use.as_str() => Ok(()),
        others => Err(Error::retry(
            "LOGIN",
            format!(
                "{} should be the only login; usable are: {}",
                in_use.as_str(),
                others.join(" ")
            ),
        )),
    }
}

async fn can_log_in(host: &Host, role: &Ident) -> Result<bool, Error> {
    let can: Option<bool> = sqlx::query_scalar("SELECT rolcanlogin FROM pg_roles WHERE rolname = $1")
        .bind(role.as_str())
        .fetch_optional(host.server())
        .await?;
    can.ok_or_else(|| Error::permanent("ROLES", format!("role {} does not exist", role.as_str())))
}

/// Alters the role, and ends those of its sessions that may be in the way, for as long as one is; how many were ended.
/// Whoever comes in meanwhile waits behind this for the row.
async fn alter(
    host: &Host,
    role: &Ident,
    in_the_way: &'static str,
    statements: &[Statement],
) -> Result<u64, Error> {
    let mut ended = 0;
    for tried in 0..TRIES_MAX {
        if tried > 0 {
            ended += end(host, role, in_the_way).await?;
        }
        let mut altering = pin!(host.server().in_one_transaction("postgres", statements));
        let altered = loop {
            tokio::select! {
                altered = &mut altering => break altered,
                () = tokio::time::sleep(POLL_INTERVAL) => ended += end(host, role, in_the_way).await?,
            }
        };
        match altered {
            Err(error) if [LOCK_NOT_AVAILABLE, CHANGED_MEANWHILE].contains(&error.code()) => {}
            altered => return altered.map(|()| ended),
        }
    }
    Err(Error::retry(
        LOCK_NOT_AVAILABLE,
        format!("role {} is locked by another transaction", role.as_str()),
    ))
}

/// Ends those of a login's sessions that a statement of ours finds.
async fn end(host: &Host, role: &Ident, those: &'static str) -> Result<u64, Error> {
    let found = sqlx::query(those)
        .bind(role.as_str())
        .fetch_all(host.server())
        .await?;
    Ok(found.len() as u64)
}
