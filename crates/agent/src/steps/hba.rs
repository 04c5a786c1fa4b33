//! Adds, changes and removes a tenant's HBA rules, and terminates the sessions that the rules no longer allow.
//!
//! Reeve writes no HBA rules on an external server. There, the same steps grant and revoke `CONNECT`. On a
//! taken-over server they do both.

use reeve_database::identifiers::{Ident, RoleSuffix, literal};
use reeve_database::logins::roles;
use reeve_database::provision::tenant_roles;
use reeve_database::server::PROBE;
use reeve_database::tenant::TenantSpec;
use reeve_database::{Error, Statement};
use reeve_domain::TenantId;
use reeve_host::Host;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_host::sessions::{TerminationProgress, wait_for_connecting_backends};

use super::Context;
use crate::hosting::{Hosting, MAY_END};

/// The maximum number of networks that the `ENDS_ALL` error lists.
const NAMED_MAX: usize = 4;

/// Writes the tenant's HBA rules. They let the tenant's logins connect over TLS from the addresses in its allowlist.
pub(super) async fn open(context: &Context<'_>) -> StepResult {
    context.hosting.open_tenant(context.tenant).await
}

/// Changes the allowlist. Refuses a change that would disconnect all of the tenant's services, unless `ends_all` is
/// set. The agent's probes would not notice such a lockout, because the agent's own address is always allowed.
pub(super) async fn change(context: &Context<'_>) -> StepResult {
    if let Some(host) = context.hosting.own().filter(|_| !context.ends_all) {
        require_one_allowed(&open_sessions(host, context.tenant).await?)?;
    }
    set(context).await
}

/// Sets the allowlist, and terminates the sessions that it does not allow.
pub(super) async fn set(context: &Context<'_>) -> StepResult {
    let (Some(host), tenant) = (context.hosting.own(), context.tenant) else {
        return Ok(Outcome::AlreadyTrue(Proof::of(
            "no allowlist: the provider decides which addresses may connect",
        )));
    };
    host.hba().set_allowlist(&tenant.id, Some(tenant.allowlist.clone())).await?;
    let ended = end_forbidden_sessions(host, tenant).await?;
    let from = match tenant.allowlist.as_slice() {
        [] => "the fleet's default".to_owned(),
        list => format!("{} ranges", list.len()),
    };
    Ok(Outcome::Done(Proof::of(format!(
        "HBA rules: allow {from}, in effect; {ended} sessions from other addresses terminated"
    ))))
}

/// One client network: whether the new allowlist allows it, its address range, and its number of sessions.
type SessionsByNetwork = (bool, String, i64);

/// `$1`: the tenant's logins. `$2`: the allowed address ranges. `$3`: the `application_name` of the agent's probes.
const OPEN_SESSIONS: &str = "SELECT client_addr <<= ANY ($2::text[]::inet[]), \
    network(set_masklen(client_addr, CASE family(client_addr) WHEN 4 THEN 24 ELSE 64 END))::text, count(*) \
    FROM pg_stat_activity WHERE usename::text = ANY ($1) AND client_addr IS NOT NULL \
    AND split_part(application_name, ' ', 1) IS DISTINCT FROM $3 GROUP BY 1, 2 ORDER BY 3 DESC, 2";

/// Counts the sessions of the tenant's services by client network, largest first.
async fn open_sessions(host: &Host, tenant: &TenantSpec) -> Result<Vec<SessionsByNetwork>, Error> {
    let logins = services(tenant).map(|login| login.as_str().to_owned());
    let open_sessions = sqlx::query_as(OPEN_SESSIONS)
        .bind(&logins[..])
        .bind(ranges(host, tenant))
        .bind(PROBE)
        .fetch_all(host.server())
        .await?;
    Ok(open_sessions)
}

/// Fails if there are sessions and the new allowlist allows none of them.
fn require_one_allowed(open_sessions: &[SessionsByNetwork]) -> Result<(), Error> {
    if open_sessions.is_empty() || open_sessions.iter().any(|(stay, ..)| *stay) {
        return Ok(());
    }
    let all: i64 = open_sessions.iter().map(|(_, _, sessions)| sessions).sum();
    let named = open_sessions.iter().take(NAMED_MAX);
    let mut from: Vec<String> =
        named.map(|(_, network, sessions)| format!("{sessions} from {network}")).collect();
    if open_sessions.len() > NAMED_MAX {
        from.push(format!("others from {} more networks", open_sessions.len() - NAMED_MAX));
    }
    let why = format!(
        "this would disconnect all {all} sessions of the tenant's services: {}; if that is \
         intended, repeat it with --ends-all (`ends_all` in a request)",
        from.join(", ")
    );
    Err(Error::permanent("ENDS_ALL", why))
}

/// The two logins of a tenant's services.
fn services(tenant: &TenantSpec) -> [Ident; 2] {
    [RoleSuffix::A, RoleSuffix::B].map(|ending| Ident::role(&tenant.id, ending))
}

/// The tenant's allowed address ranges, as a query's parameter.
fn ranges(host: &Host, tenant: &TenantSpec) -> Vec<String> {
    let from = host.hba().allowed_ranges(&tenant.allowlist);
    from.iter().map(ToString::to_string).collect()
}

/// Terminates the tenant's sessions from addresses that are not allowed, and returns how many there were.
async fn end_forbidden_sessions(host: &Host, tenant: &TenantSpec) -> Result<u64, Error> {
    let (mut logins, from) = (services(tenant).to_vec(), ranges(host, tenant));
    logins.extend(roles::of_tenant(host.server(), &tenant.id).await?);
    wait_for_connecting_backends(host, &logins).await?;
    let logins: Vec<String> = logins.iter().map(|login| login.as_str().to_owned()).collect();
    let mut progress = TerminationProgress::default();
    loop {
        let found = sqlx::query(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename::text = ANY ($1) \
             AND client_addr IS NOT NULL AND NOT client_addr <<= ANY ($2::text[]::inet[])",
        )
        .bind(&logins[..])
        .bind(&from)
        .fetch_all(host.server())
        .await?;
        if let Some(ended) = progress.record("from other addresses", found.len() as u64).await? {
            return Ok(ended);
        }
    }
}

/// Removes the tenant's HBA rules, disables its logins, and terminates its sessions.
pub(super) async fn close(context: &Context<'_>) -> StepResult {
    let (hosting, tenant) = (context.hosting, context.tenant);
    let had_rules = hosting.has_rules(&tenant.id);
    // Keep the result for later: the logins must be disabled and the sessions terminated even if this removal fails.
    let removed = hosting.close_tenant(&tenant.id).await;
    let what = if hosting.own().is_some() { "HBA rules: removed" } else { "CONNECT: revoked" };
    hosting.desired_logins().revoke_all(&tenant.id)?;
    // Terminate sessions first. A session that has locked its own role's catalog row would block `ALTER ROLE`
    // indefinitely.
    let mut ended = end_sessions(hosting, &tenant.id).await?;
    let roles = tenant_roles::existing(hosting.server(), &tenant.id).await?;
    let statements: Vec<Statement> = logins(&tenant.id)
        .iter()
        .filter(|login| roles.iter().any(|role| role == login.as_str()))
        .map(|login| format!("ALTER ROLE {} NOLOGIN PASSWORD NULL", login.quoted()))
        .collect();
    hosting.server().in_one_transaction("postgres", &statements).await?;
    ended += end_sessions(hosting, &tenant.id).await?;
    removed?;
    match had_rules || ended > 0 {
        true => Ok(Outcome::Done(Proof::of(format!("{what}, logins disabled, {ended} sessions terminated")))),
        false => Ok(Outcome::AlreadyTrue(Proof::of(format!("{what}, no sessions remain")))),
    }
}

/// Undoes `close`: enables the active login again, and writes the tenant's HBA rules.
pub(super) async fn reopen(context: &Context<'_>) -> StepResult {
    let (hosting, tenant, login) = (context.hosting, &context.tenant.id, context.login()?);
    let (ending, verifier) = (login.slot.ending(), hosting.server().password_value(&login.password));
    hosting.desired_logins().allow(tenant, ending, &verifier)?;
    let role = Ident::role(tenant, ending).quoted();
    let enable = format!("ALTER ROLE {role} LOGIN PASSWORD {}", literal(&verifier));
    hosting.server().in_one_transaction("postgres", &[enable]).await?;
    open(context).await
}

/// The tenant's roles that can be allowed to log in. Personal logins are not included.
fn logins(tenant: &TenantId) -> [Ident; 3] {
    [RoleSuffix::A, RoleSuffix::B, RoleSuffix::Mig].map(|ending| Ident::role(tenant, ending))
}

/// Terminates every session of the tenant's roles, and every session in its database.
async fn end_sessions(hosting: &Hosting, tenant: &TenantId) -> Result<u64, Error> {
    let query = format!(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND {MAY_END} \
         AND (datname = $3 AND datid IN {{our_databases}} \
         OR (usename = $1 OR usename LIKE $2) AND usesysid IN {{our_roles}})"
    );
    let mut progress = TerminationProgress::default();
    let ended = loop {
        let found = sqlx::query(hosting.server().fill(&query))
            .bind(tenant.to_string())
            .bind(format!("{}\\_%", tenant.as_str().replace('_', "\\_")))
            .bind(hosting.server().database(tenant))
            .fetch_all(hosting.server())
            .await?;
        if let Some(ended) = progress.record("of the tenant", found.len() as u64).await? {
            break ended;
        }
    };
    let mut all = logins(tenant).to_vec();
    all.extend(roles::of_tenant(hosting.server(), tenant).await?);
    hosting.end_all_of(&all).await?;
    Ok(ended)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_would_end_all_sessions_names_their_networks() {
        let from = |stay, network: &str, sessions| (stay, network.to_owned(), sessions);
        let many: Vec<SessionsByNetwork> =
            (0..6).map(|n| from(false, &format!("2001:db8:ffff:{n}::/64"), 1_000)).collect();
        assert_eq!(require_one_allowed(&[]), Ok(()), "no session is open");
        let one_stays = [from(false, "10.1.2.0/24", 9), from(true, "10.1.3.0/24", 1)];
        assert_eq!(require_one_allowed(&one_stays), Ok(()));
        let refused = require_one_allowed(&many).unwrap_err();
        assert!(refused.is_permanent() && refused.code() == "ENDS_ALL");
        let message = refused.to_string();
        for part in [
            "disconnect all 6000 sessions",
            "1000 from 2001:db8:ffff:0::/64, ",
            "2 more networks",
            "--ends-all",
        ] {
            assert!(message.contains(part), "{part}: {message}");
        }
        // The registry would truncate a longer message, and cut off the advice at its end.
        assert!(message.len() <= 400, "{}", message.len());
    }
}
