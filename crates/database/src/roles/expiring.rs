//! Enables and disables roles that can log in only for a while: a tenant's migration role, and personal logins.

use std::time::Duration;

use crate::error::Error;
use crate::identifiers::{Ident, literal, ours};
use crate::server::capabilities::Capability;
use crate::server::{Server, Statement};

/// How many times to check that terminated sessions are gone.
const POLLS_MAX: u32 = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Selects the process ids of the sessions of the role `$1`. It avoids `pg_stat_activity`: that view first lists all of
/// the account's role memberships, of which a shared server has several for each tenant.
pub(super) const SESSIONS: &str = "SELECT pg_stat_get_backend_pid(id) AS pid FROM pg_stat_get_backend_idset() AS id \
    WHERE pg_stat_get_backend_userid(id) = to_regrole($1)";

/// A statement that lets the role log in until `until`. PostgreSQL enforces that time, even while the agent is down.
/// Sessions that are already open continue after that time.
pub fn enable(role: &Ident, verifier: &str, until: &str) -> Statement {
    format!(
        "ALTER ROLE {} LOGIN PASSWORD {} VALID UNTIL {}",
        role.quoted(),
        literal(verifier),
        literal(until)
    )
}

/// Stops a role from logging in. Open sessions are not affected.
pub(super) async fn refuse_logins(server: &Server, role: &Ident, connection_limit: u32) -> Result<(), Error> {
    let name = role.quoted();
    let mut disabled = format!("ALTER ROLE {name} NOLOGIN PASSWORD NULL CONNECTION LIMIT {connection_limit}");
    if server.capabilities().has(Capability::BypassRls) {
        disabled.push_str(" NOBYPASSRLS");
    }
    // Terminate any session that blocks this statement. A session can alter its own role, and then holds a lock on
    // the role's catalog row until it commits.
    server.execute_ending_blockers("postgres", &[disabled]).await
}

/// Stops a role from logging in, and ends its sessions.
pub async fn disable(server: &Server, role: &Ident, connection_limit: u32) -> Result<(), Error> {
    refuse_logins(server, role, connection_limit).await?;
    for attempt in 1..=POLLS_MAX {
        let ended = sqlx::query(ours(format!("SELECT pg_terminate_backend(pid) FROM ({SESSIONS}) AS s")))
            .bind(role.quoted())
            .fetch_all(server)
            .await?;
        if ended.is_empty() {
            return Ok(());
        }
        // A session that was closed may still be exiting, which takes about a millisecond.
        tokio::time::sleep(POLL_INTERVAL.min(Duration::from_millis(attempt.into()))).await;
    }
    let why = format!("a session of role {} does not terminate", role.as_str());
    Err(Error::retry("SESSIONS", why))
}
