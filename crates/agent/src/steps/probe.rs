//! The step `probe`: logs in as the tenant, verifies that forbidden connections fail, and logs in again.
//!
//! The logins before and after the forbidden connections must both succeed. Otherwise a server that refuses every
//! connection would pass the probe.

use reeve_database::Error;
use reeve_host::hba::probe::{HbaProbe, HbaProbeResult};
use reeve_host::outcome::{Outcome, Proof, StepResult};
use sqlx::{Connection, PgConnection, Row};

use super::{Context, escape_probe, shared_probe};

/// The SQLSTATEs that mean "rejected by an HBA rule" and "insufficient privilege".
const REFUSED: [&str; 2] = ["28000", "42501"];

/// Verifies the tenant's isolation as a client would see it.
pub(super) async fn probe(context: &Context<'_>) -> StepResult {
    let Some(host) = context.hosting.own() else {
        return shared_probe::run(context).await;
    };
    let mut proof = Proof::default();
    proof.lines.push(check_login(context).await?);
    proof.lines.push(check_escapes(context).await?);
    let own = || host.hba().probe(&context.tenant.id);
    let mut tries = vec![
        ("database postgres", HbaProbe { database: "postgres".to_owned(), ..own() }),
        ("database template1", HbaProbe { database: "template1".to_owned(), ..own() }),
        ("the canary database", HbaProbe { database: host.server().canary().to_owned(), ..own() }),
        ("a nonexistent database", HbaProbe { database: "t_000000000000".to_owned(), ..own() }),
        ("without TLS", HbaProbe { tls: false, ..own() }),
        ("physical replication", HbaProbe { replication: Some("true"), ..own() }),
        ("as the superuser", HbaProbe { user: "ctl_agent".to_owned(), ..own() }),
        ("as the migration role", HbaProbe { user: format!("{}_mig", context.tenant.id), ..own() }),
    ];
    if let Some(other) = neighbour(context).await? {
        tries.push(("another tenant's database", HbaProbe { database: other, ..own() }));
    }
    for (what, attempt) in tries {
        proof.lines.push(check_response(what, attempt.go().await?)?);
        context.progress.keep_alive();
    }
    proof.lines.push(check_login(context).await?);
    Ok(Outcome::Done(proof))
}

/// Succeeds only if the connection was rejected, either by an HBA rule or for lack of privilege.
fn check_response(what: &str, response: HbaProbeResult) -> Result<String, Error> {
    match response {
        HbaProbeResult::Refused(code) => check_refusal(what, &code),
        HbaProbeResult::AsksForPassword | HbaProbeResult::Admitted => {
            Err(Error::permanent("LEAK", format!("{what}: the HBA rules allow the connection")))
        }
    }
}

pub(super) fn check_refusal(what: &str, code: &str) -> Result<String, Error> {
    match REFUSED.contains(&code) {
        true => Ok(format!("refused ({code}): {what}")),
        false => {
            Err(Error::retry("INCONCLUSIVE", format!("{what}: rejected with {code}, which is inconclusive")))
        }
    }
}

/// Verifies that the tenant's login cannot run statements that reach outside its database.
pub(super) async fn check_escapes(context: &Context<'_>) -> Result<String, Error> {
    let mut session = login(context).await?;
    let refused = escape_probe::try_all(&mut session, context).await?;
    let _ = session.close().await;
    Ok(format!("refused (42501): {refused} attempts to escape the tenant's database"))
}

/// Connects with the tenant's active login.
async fn login(context: &Context<'_>) -> Result<PgConnection, Error> {
    let login = context.login()?;
    let (tenant, ending) = (&context.tenant.id, login.slot.ending());
    context.hosting.as_tenant(tenant, ending, &login.password).await
}

/// The positive control. Verifies that the tenant's login connects over TLS, reaches its own database, and has no
/// special role attributes.
pub(super) async fn check_login(context: &Context<'_>) -> Result<String, Error> {
    let tenant = context.tenant;
    let mut session = login(context).await?;
    let row = sqlx::query(
        "SELECT current_database()::text, (SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()), \
         (SELECT version::text FROM pg_stat_ssl WHERE pid = pg_backend_pid()), \
         (SELECT bool_or(rolsuper OR rolcreaterole OR rolcreatedb OR rolreplication OR rolbypassrls) \
          FROM pg_roles WHERE rolname IN (current_user, session_user))",
    )
    .fetch_one(&mut session)
    .await?;
    let (database, ssl, version): (String, bool, Option<String>) =
        (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?);
    let is_privileged: bool = row.try_get(3)?;
    // The result has already been read, so an error in closing does not matter.
    let _ = session.close().await;
    // If a proxy terminates TLS, PostgreSQL reports the session as unencrypted. That is acceptable, because the agent
    // always verifies TLS when it connects.
    let lacks_tls = !ssl && context.hosting.server().sees_tls();
    if database != context.hosting.server().database(&tenant.id) || lacks_tls || is_privileged {
        return Err(Error::permanent(
            "LEAK",
            "the tenant's login reached the wrong database, connected without TLS, or has too many privileges",
        ));
    }
    Ok(format!("logged in as the tenant over {}", version.as_deref().unwrap_or("TLS")))
}

pub(super) async fn neighbour(context: &Context<'_>) -> Result<Option<String>, Error> {
    let server = context.hosting.server();
    // Find another tenant's database. On a shared server, the probe makes a full login attempt, which is conclusive
    // only if the database exists and is fully set up. So on such a server, skip the drift check's short-lived shadow
    // database, and any database that is still being created. Skip an unsealed database too, because the undo of its
    // adoption may reopen it to `PUBLIC` at any moment.
    let found: Option<String> = sqlx::query_scalar(server.fill(
        "SELECT datname::text FROM {databases} d WHERE known_as ~ '^t_[0-9a-f]{12}$' AND known_as <> $1 \
         AND known_as NOT IN (SELECT tenant FROM {adopted} a WHERE NOT is_sealed) \
         AND oid IN {our_databases} AND (NOT $2 OR datallowconn AND datacl IS NOT NULL AND datname <> $3) \
         ORDER BY d.datname LIMIT 1",
    ))
    .bind(context.tenant.id.to_string())
    .bind(server.is_shared())
    .bind(server.shadow_id().to_string())
    .fetch_optional(server)
    .await?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_limit_does_not_count_as_a_refusal() {
        let outcome_of =
            |response| check_response("a probe", response).unwrap_or_else(|error| error.code().to_owned());
        assert_eq!(outcome_of(HbaProbeResult::Refused("28000".into())), "refused (28000): a probe");
        assert_eq!(outcome_of(HbaProbeResult::Refused("53300".into())), "INCONCLUSIVE");
        assert_eq!(outcome_of(HbaProbeResult::AsksForPassword), "LEAK");
    }
}
