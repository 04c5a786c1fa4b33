//! No tenant's role or connection can access another tenant's data.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::{GetCredentialRequest, GetCredentialResponse};
use reeve_client::{Access, Resolution};
use reeve_local::{Fleet, tenants, until};
use sqlx::Connection;
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};

use super::Mutant;
use crate::history::{History, TenantAction};
use crate::workloads::tenant_lifecycle::domain;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of tenants that try to log in to each other's databases. `n` tenants need `n * n` connections.
const TENANTS_MAX: usize = 6;
/// The SQLSTATE of a login that `pg_hba.conf` rejects.
const REFUSED: &str = "28000";

/// Every cross-tenant login attempt, and every privilege that would allow access.
#[derive(Clone, Debug)]
pub struct Observation {
    pub tries: Vec<LoginAttempt>,
    /// The number of rows that are in one tenant's database but were written by another.
    pub strangers: i64,
    /// Grants and memberships between tenants, according to PostgreSQL's catalogs.
    pub rights: Vec<String>,
}

/// An attempt to log in to a database with one tenant's password. `code` is the SQLSTATE, or empty on success.
#[derive(Clone, Debug)]
pub struct LoginAttempt {
    pub from: String,
    pub to: String,
    pub code: String,
}

pub const MUTANTS: &[Mutant<Observation>] = &[
    ("one tenant was let into another's database", |seen| {
        if let Some(tried) = seen.tries.iter_mut().find(|tried| tried.from != tried.to) {
            tried.code.clear();
        }
    }),
    ("a tenant cannot log in to its own database, so the test proves nothing", |seen| {
        if let Some(tried) = seen.tries.iter_mut().find(|tried| tried.from == tried.to) {
            tried.code = REFUSED.to_owned();
        }
    }),
    ("a login failed for a reason other than pg_hba.conf", |seen| {
        if let Some(tried) = seen.tries.iter_mut().find(|tried| tried.from != tried.to) {
            tried.code = "3D000".to_owned();
        }
    }),
    ("a row of one tenant is in another's database", |seen| seen.strangers += 1),
    ("a role was granted across tenants", |seen| seen.rights.push("t_a may connect to t_b".to_owned())),
    ("no login was attempted", |seen| seen.tries.clear()),
];

/// Tries every tenant's login on every tenant's database.
pub async fn observe(fleet: &Fleet, history: &History) -> Result<Observation> {
    let service = fleet.service_client(&format!("crossing-{:08x}", rand::random::<u32>()), &[]).await?;
    let mut slugs: Vec<&str> = history.acked().map(|(call, ..)| call.slug.as_str()).collect();
    slugs.sort_unstable();
    slugs.dedup();
    slugs.retain(|slug| matches!(history.last_wish(slug), Some(TenantAction::Create | TenantAction::Resume)));
    slugs.truncate(TENANTS_MAX);

    let mut held = Vec::new();
    let mut strangers = 0;
    for slug in slugs {
        let resolution = tenants::wait_resolved(&service, &domain(slug)).await?;
        let request = GetCredentialRequest { tenant_id: resolution.tenant.to_string(), ..Default::default() };
        let credential = service.api().resolver().get_credential(request).await?.into_inner();
        // Retry the login. Right after a tenant is resumed, the registry may resolve it before the agent has allowed
        // its logins again.
        until("a tenant's own login", TIMEOUT, async || {
            let code = knock(&resolution, &credential, &resolution).await?;
            Ok(code.is_empty().then_some(()))
        })
        .await?;
        let pool = service.pool(&resolution, Access::Write).await?;
        sqlx::query("INSERT INTO note (hospital, text) VALUES ($1, 'mark')")
            .bind(slug)
            .execute(&pool)
            .await?;
        held.push((slug.to_owned(), resolution, credential));
    }
    for (slug, resolution, _) in &held {
        let pool = service.pool(resolution, Access::Write).await?;
        strangers += sqlx::query_scalar::<_, i64>("SELECT count(*) FROM note WHERE hospital <> $1")
            .bind(slug)
            .fetch_one(&pool)
            .await?;
    }
    service.close().await;
    let mut tries = Vec::new();
    for (from, own, credential) in &held {
        for (to, other, _) in &held {
            let code = knock(own, credential, other).await?;
            tries.push(LoginAttempt { from: from.clone(), to: to.clone(), code });
        }
    }
    let mut rights = Vec::new();
    for agent in fleet.agents() {
        let found = agent.postgres().ask("postgres", RIGHTS).await?;
        rights.extend(found.lines().map(str::to_owned));
    }
    Ok(Observation { tries, strangers, rights })
}

/// Finds role memberships across tenants. Also finds tenant roles that may connect to a database other than their own,
/// whether directly or through PUBLIC.
const RIGHTS: &str = "
    SELECT member.rolname || ' is a member of ' || granted.rolname
    FROM pg_auth_members m JOIN pg_roles member ON member.oid = m.member JOIN pg_roles granted ON granted.oid = m.roleid
    WHERE member.rolname ~ '^t_' AND substr(member.rolname, 1, 14) <> substr(granted.rolname, 1, 14)
    UNION ALL
    SELECT r.rolname || ' may connect to ' || d.datname
    FROM pg_roles r, pg_database d
    WHERE r.rolname ~ '^t_' AND r.rolcanlogin AND substr(r.rolname, 1, 14) <> d.datname
      AND d.datallowconn AND has_database_privilege(r.rolname, d.datname, 'CONNECT')";

/// Connects to the database of `other` with the role and password of `own`.
async fn knock(own: &Resolution, credential: &GetCredentialResponse, other: &Resolution) -> Result<String> {
    let host = other.write().context("an active tenant without an address")?;
    let options = PgConnectOptions::new_without_pgpass()
        .host(&host.host)
        .port(host.port)
        .database(other.database())
        .username(&credential.role)
        .password(&credential.password)
        .ssl_mode(PgSslMode::VerifyFull)
        .ssl_root_cert_from_pem(own.server_ca_pem().as_bytes().to_vec());
    let opened = tokio::time::timeout(TIMEOUT, PgConnection::connect_with(&options)).await?;
    match opened {
        Ok(connection) => {
            connection.close().await?;
            Ok(String::new())
        }
        Err(sqlx::Error::Database(refusal)) => Ok(refusal.code().unwrap_or_default().into_owned()),
        Err(error) => Err(error).context("the login neither succeeded nor was rejected"),
    }
}

pub fn verify(_history: &History, seen: &Observation) -> Result<()> {
    ensure!(seen.tries.iter().any(|tried| tried.from != tried.to), "no cross-tenant login was attempted");
    for tried in &seen.tries {
        // Expect `REFUSED` even if the other tenant is on a different server, where the role does not exist.
        // `pg_hba.conf` rejects the login before PostgreSQL checks the role's password.
        let expected = if tried.from == tried.to { "" } else { REFUSED };
        ensure!(tried.code == expected, "{} at {}: {:?}, not {expected:?}", tried.from, tried.to, tried.code);
    }
    ensure!(seen.strangers == 0, "{} rows are in another tenant's database", seen.strangers);
    ensure!(seen.rights.is_empty(), "rights between tenants: {:?}", seen.rights);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn isolated_tenants_pass_and_every_mutant_is_detected() {
        let tried = |from: &str, to: &str, code: &str| LoginAttempt {
            from: from.into(),
            to: to.into(),
            code: code.into(),
        };
        let seen = Observation {
            tries: vec![tried("a", "a", ""), tried("a", "b", REFUSED), tried("b", "a", REFUSED)],
            strangers: 0,
            rights: Vec::new(),
        };
        let history = History::default();
        super::super::hold("no_role_crosses", &history, &seen, verify, MUTANTS).unwrap();
    }
}
