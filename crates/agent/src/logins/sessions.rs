//! Ends the sessions of logins that have expired or are no longer in the registry's list. This runs on standbys too.
//!
//! Expiry works even while the registry is unreachable, because the expiry time is in PostgreSQL's catalog. Revocation
//! works even on a standby that lags behind, because each member fetches the list directly from the registry.

use std::time::Duration;

use reeve_database::Error;
use tokio::time::{Instant, timeout};
use tracing::{debug, info};

use super::Latest;
use crate::hosting::Hosting;

const SWEEP_EVERY: Duration = Duration::from_millis(500);
/// The sweep interval while there are no logins.
const IDLE_SWEEP_EVERY: Duration = Duration::from_secs(30);
/// Returns each personal login's role, whether it may log in now, and the pid of each of its sessions.
const SESSIONS: &str = "SELECT r.rolname::text, r.rolcanlogin AND coalesce(r.rolvaliduntil > now(), false), a.pid \
    FROM pg_roles r LEFT JOIN pg_stat_activity a ON a.usesysid = r.oid \
    WHERE r.rolname ~ '^t_[0-9a-f]{12}_r[ow][0-9a-f]{12}$' AND r.oid IN {our_roles}";

pub(super) async fn run(hosting: Hosting, mut latest: Latest) {
    let mut due = Instant::now();
    loop {
        let changed = timeout(SWEEP_EVERY, latest.changed()).await;
        if let Ok(Err(_)) = changed {
            return;
        }
        let is_listed = latest.borrow().as_ref().is_some_and(|all| !all.is_empty());
        if !(hosting.is_ready() && (is_listed || changed.is_ok() || Instant::now() >= due)) {
            continue;
        }
        due = match sweep(&hosting, &latest).await {
            Ok(false) => Instant::now() + IDLE_SWEEP_EVERY,
            Ok(true) => Instant::now(),
            Err(error) => {
                debug!(%error, "the sessions of personal logins could not be checked");
                Instant::now()
            }
        };
    }
}

/// Ends the sessions of expired and revoked logins. Returns whether any personal login has a role on this server.
async fn sweep(hosting: &Hosting, latest: &Latest) -> Result<bool, Error> {
    let rows: Vec<(String, bool, Option<i32>)> =
        sqlx::query_as(hosting.server().fill(SESSIONS)).fetch_all(hosting.server()).await?;
    // Read the registry's list after querying the sessions. An earlier list might lack the login of a new session,
    // and that session would then be ended by mistake.
    let wanted = latest.borrow().clone();
    let is_listed = |role: &String| wanted.as_ref().is_none_or(|all| all.contains_key(role));
    let over = rows.iter().filter(|(role, is_valid, _)| !(*is_valid && is_listed(role)));
    let ended: Vec<i32> = over.filter_map(|(_, _, pid)| *pid).collect();
    if !ended.is_empty() {
        sqlx::query("SELECT pg_terminate_backend(pid) FROM unnest($1::int4[]) AS pid")
            .bind(&ended)
            .execute(hosting.server())
            .await?;
        info!(count = ended.len(), "ended the sessions of expired or revoked logins");
    }
    Ok(!rows.is_empty())
}
