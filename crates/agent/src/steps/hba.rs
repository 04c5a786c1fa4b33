//! Adds, changes and removes a tenant's HBA rules, and terminates the sessions that they no longer allow.

use reeve_database::identifiers::{Ident, RoleSuffix, literal};
use reeve_database::logins::roles;
use reeve_database::provision::tenant_roles;
use reeve_database::scram::verifier;
use reeve_database::server::PROBE;
use reeve_database::tenant::TenantSpec;
use reeve_database::{Error, Statement};
use reeve_domain::TenantId;
use reeve_host::Host;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_host::sessions::{TerminationProgress, end_all_of, wait_for_connecting_backends};

use super::Context;

/// Networks that a refusal names.
const NAMED_MAX: usize = 4;

/// Opens the tenant's doors: its own logins, over TLS, from where it lists.
pub(super) async fn open(context: &Context<'_>) -> StepResult {
    let (host, tenant) = (context.host, context.tenant);
    let were_open = host.hba().allowlist_of(&tenant.id).as_ref() == Some(&tenant.allowlist);
    // What is wanted may be on disk and not in force: it is made so each time, and knocked at.
    host.hba()
        .set_allowlist(&tenant.id, Some(tenant.allowlist.clone()))
        .await?;
    let proof = Proof::of("HBA rules: written, checked, reloaded, in effect");
    Ok(if were_open {
        Outcome::AlreadyTrue(proof)
    } else {
        Outcome::Done(proof)
    })
}

/// Changes the doors, unless that ends all sessions that the tenant's services have and nobody said that it is meant. No
/// probe would notice: from the agent's own address the tenant may always come.
pub(super) async fn change(context: &Context<'_>) -> StepResult {
    if !context.ends_all {
        somebody_stays(&inside(context.host, context.tenant).await?)?;
    }
    set(context).await
}

/// Makes the doors what they shall be, and ends the sessions that do not fit through them any more.
pub(super) async fn set(context: &Context<'_>) -> StepResult {
    let (host, tenant) = (context.host, context.tenant);
    host.hba()
        .set_allowlist(&tenant.id, Some(tenant.allowlist.clone()))
        .await?;
    let ended = end_strangers(host, tenant).await?;
    let from = match tenant.allowlist.as_slice() {
        [] => "the fleet's default".to_owned(),
        list => format!("{} ranges", list.len()),
    };
    Ok(Outcome::Done(Proof::of(format!(
        "HBA rules: allow {from}, in effect; {ended} sessions from other addresses terminated"
    ))))
}

/// Sessions that a tenant's services have from one network: whether they may stay, which network, how many.
type SessionsByNetwork = (bool, String, i64);

/// `$1`: the tenant's logins; `$2`: from where they may come; `$3`: what the agent's own sessions call themselves.
const INSIDE: &str = "SELECT client_addr <<= ANY ($2::text[]::inet[]), \
    network(set_masklen(client_addr, CASE family(client_addr) WHEN 4 THEN 24 ELSE 64 END))::text, count(*) \
    FROM pg_stat_activity WHERE usename::text = ANY ($1) AND client_addr IS NOT NULL \
    AND split_part(application_name, ' ', 1) IS DISTINCT FROM $3 GROUP BY 1, 2 ORDER BY 3 DESC, 2";

/// Who of the tenant's services is inside, most of them first.
async fn inside(host: &Host, tenant: &TenantSpec) -> Result<Vec<SessionsByNetwork>, Error> {
    let logins = services(tenant).map(|login| login.as_str().to_owned());
    let inside = sqlx::query_as(INSIDE)
        .bind(&logins[..])
        .bind(ranges(host, tenant))
        .bind(PROBE)
        .fetch_all(host.server())
        .await?;
    Ok(inside)
}

/// Refuses when there are sessions and none of them may stay.
fn somebody_stays(inside: &[SessionsByNetwork]) -> Result<(), Error> {
    if inside.is_empty() || inside.iter().any(|(stay, ..)| *stay) {
        return Ok(());
    }
    let all: i64 = inside.iter().map(|(_, _, sessions)| sessions).sum();
    let named = inside.iter().take(NAMED_MAX);
    let mut from: Vec<String> = named
        .map(|(_, network, sessions)| format!("{sessions} from {network}"))
        .collect();
    if inside.len() > NAMED_MAX {
        from.push(format!("others from {} more networks", inside.len() - NAMED_MAX));
    }
    let why = format!(
        "this would disconnect all {all} sessions of the tenant's services: {}; if that is \
         intended, repeat it with --ends-all (`ends_all` in a request)",
        from.join(", ")
    );
    Err(Error::permanent("ENDS_ALL", why))
}

/// The logins that a tenant's services come in with.
fn services(tenant: &TenantSpec) -> [Ident; 2] {
    [RoleSuffix::A, RoleSuffix::B].map(|ending| Ident::role(&tenant.id, ending))
}

/// From where they may come, as queries are told.
fn ranges(host: &Host, tenant: &TenantSpec) -> Vec<String> {
    let from = host.hba().allowed_ranges(&tenant.allowlist);
    from.iter().map(ToString::to_string).collect()
}

/// Ends the sessions of the tenant's logins that come from where nobody may come from now.
async fn end_strangers(host: &Host, tenant: &TenantSpec) -> Result<u64, Error> {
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
        if let Some(ended) = progress
            .record("from other addresses", found.len() as u64)
            .await?
        {
            return Ok(ended);
        }
    }
}

/// Closes the doors, takes the logins away, and ends every session.
pub(super) async fn close(context: &Context<'_>) -> StepResult {
    let (host, tenant) = (context.host, context.tenant);
    let were_open = host.hba().allowlist_of(&tenant.id).is_some();
    // Whatever the doors say, nobody stays inside and no login stays.
    let shut = host.hba().set_allowlist(&tenant.id, None).await;
    host.desired_logins().revoke_all(&tenant.id)?;
    // Before the logins are altered: a session that holds its own role's row locked would hold this up for ever.
    let mut ended = end_sessions(host, &tenant.id).await?;
    let roles = tenant_roles::existing(host.server(), &tenant.id).await?;
    let statements: Vec<Statement> = logins(&tenant.id)
        .iter()
        .filter(|login| roles.iter().any(|role| role == login.as_str()))
        .map(|login| format!("ALTER ROLE {} NOLOGIN PASSWORD NULL", login.quoted()))
        .collect();
    host.server().in_one_transaction("postgres", &statements).await?;
    ended += end_sessions(host, &tenant.id).await?;
    shut?;
    match were_open || ended > 0 {
        true => Ok(Outcome::Done(Proof::of(format!(
            "HBA rules: removed, logins disabled, {ended} sessions terminated"
        )))),
        false => Ok(Outcome::AlreadyTrue(Proof::of(
            "HBA rules: removed, no sessions remain",
        ))),
    }
}

/// Takes back `close`: sets the login in force again, and writes the tenant's HBA rules.
pub(super) async fn reopen(context: &Context<'_>) -> StepResult {
    let (host, tenant, login) = (context.host, &context.tenant.id, context.login()?);
    let (ending, verifier) = (login.slot.ending(), verifier(&login.password));
    host.desired_logins().allow(tenant, ending, &verifier)?;
    let role = Ident::role(tenant, ending).quoted();
    let enable = format!("ALTER ROLE {role} LOGIN PASSWORD {}", literal(&verifier));
    host.server().in_one_transaction("postgres", &[enable]).await?;
    open(context).await
}

/// All roles of a tenant's that ever log in.
fn logins(tenant: &TenantId) -> [Ident; 3] {
    [RoleSuffix::A, RoleSuffix::B, RoleSuffix::Mig].map(|ending| Ident::role(tenant, ending))
}

/// Ends every session of the tenant's, and in its database.
async fn end_sessions(host: &Host, tenant: &TenantId) -> Result<u64, Error> {
    let mut progress = TerminationProgress::default();
    let ended = loop {
        let found = sqlx::query(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
             WHERE (datname = $1 OR usename = $1 OR usename LIKE $2) AND pid <> pg_backend_pid()",
        )
        .bind(tenant.to_string())
        .bind(format!("{}\\_%", tenant.as_str().replace('_', "\\_")))
        .fetch_all(host.server())
        .await?;
        if let Some(ended) = progress.record("of the tenant", found.len() as u64).await? {
            break ended;
        }
    };
    let mut all = logins(tenant).to_vec();
    all.extend(roles::of_tenant(host.server(), tenant).await?);
    end_all_of(host, &all).await?;
    Ok(ended)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_leaves_nobody_inside_names_whom_it_would_end() {
        let from = |stay, network: &str, sessions| (stay, network.to_owned(), sessions);
        let many: Vec<SessionsByNetwork> = (0..6)
            .map(|n| from(false, &format!("2001:db8:ffff:{n}::/64"), 1_000))
            .collect();
        assert_eq!(somebody_stays(&[]), Ok(()), "nobody is inside");
        let one_stays = [from(false, "10.1.2.0/24", 9), from(true, "10.1.3.0/24", 1)];
        assert_eq!(somebody_stays(&one_stays), Ok(()));
        let refused = somebody_stays(&many).unwrap_err();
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
        // What is longer the registry cuts, and what to do stands at the end.
        assert!(message.len() <= 400, "{}", message.len());
    }
}
