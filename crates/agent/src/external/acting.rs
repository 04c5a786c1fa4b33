//! Decides whether this agent is the acting agent, which is the only agent that may change the external server. The
//! group's other agents are spares. To act, an agent must be named as the group's leader by the registry, and must
//! hold the group's lock on the server.
//!
//! The agent keeps the lock while the registry is unreachable. If the agent loses the lock, it waits for a new
//! response from the registry before taking the lock again, because the registry may have chosen another leader
//! meanwhile.

use std::sync::atomic::Ordering;
use std::time::Duration;

use reeve_database::acting::Lock;
use reeve_database::roles::admin_option;
use reeve_database::{Error, shared};
use reeve_host::Mode;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::External;
use super::monitor::{another_server, in_time};
use super::sync::CALL_TIMEOUT_MAX;

const CHECK_EVERY: Duration = Duration::from_millis(500);
const POLL: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn run(external: External) {
    let shared = &external.0;
    loop {
        let epoch = wait_until_named(&external).await;
        let starts = external.starts();
        let begun = begin(&external, epoch).await;
        let failure =
            begun.as_ref().err().map(|error| format!("the agent cannot manage the server: {error}"));
        if let Some(why) = failure.as_ref().filter(|why| shared.cannot_act.lock().as_ref() != Some(why)) {
            warn!(why, "the agent keeps trying");
        }
        *shared.cannot_act.lock() = failure;
        let Ok(lock) = begun else {
            // Ask the monitor task to check the server now. If the account's password has changed, the monitor
            // reports a problem, and `wait_until_named` then blocks until that problem is gone.
            shared.check_now.notify_one();
            sleep(RETRY_PAUSE).await;
            continue;
        };
        info!(epoch, "this agent acts");
        shared.mode.send_replace(Mode::Primary);
        let why = tokio::select! {
            why = hold(&lock) => why,
            why = until_unfit(&external, starts) => why,
        };
        shared.mode.send_replace(Mode::Standby);
        drop(lock);
        external.server().close_idle_sessions();
        shared.check_now.notify_one();
        info!(why, "this agent has stopped acting as the server's manager");
    }
}

/// Waits until the server is usable and a new answer from the registry names this agent as the leader. Returns that
/// answer's epoch.
async fn wait_until_named(external: &External) -> u64 {
    let (shared, since) = (&external.0, Instant::now());
    let mut answers = shared.answer.subscribe();
    loop {
        let answer = answers.borrow_and_update().clone();
        let is_fresh = answer.asked_at >= since && answer.asked_at.elapsed() <= CALL_TIMEOUT_MAX;
        if answer.topology.leader != shared.name {
            *shared.cannot_act.lock() = None;
            external.admission().forget_swaps();
        } else if is_fresh
            && shared.observation.borrow().problem.is_none()
            && !shared.is_stopping.load(Ordering::SeqCst)
        {
            return answer.topology.epoch;
        }
        // This cannot fail, because `external` keeps the channel's sender alive.
        let _ = answers.changed().await;
    }
}

/// Takes the lock, and reloads the state that another agent may have changed.
async fn begin(external: &External, epoch: u64) -> Result<Lock, Error> {
    let (server, admission) = (external.server(), external.admission());
    admission.fetch_unless(|_| false).await?;
    server.close_idle_sessions();
    // A group that has tenants has already marked its server with a claim. If this server lacks the claim, it is the
    // wrong server. Check this before creating anything, so that an empty server is not mistaken for the group's
    // server.
    if admission.has_tenants() && !in_time(shared::has_claim(external.observer())).await? {
        return Err(another_server());
    }
    let lock = in_time(Lock::take(server, epoch)).await?;
    in_time(shared::claim(server)).await?;
    in_time(server.load_adopted()).await?;
    // Nothing needs the option before the server is upgraded, so a failure does not stop the agent.
    if let Err(error) = in_time(admin_option::take(server)).await {
        warn!(%error, "cannot take ADMIN OPTION on Reeve's roles, which the account needs from PostgreSQL 16 on");
    }
    in_time(external.desired_logins().take_from_catalog(server)).await?;
    // Apply the `CONNECT` privileges again, because a standby that the provider has promoted may lack the last changes.
    in_time(admission.enforce()).await?;
    Ok(lock)
}

/// Waits until the lock is lost, and returns the reason.
async fn hold(lock: &Lock) -> String {
    loop {
        sleep(CHECK_EVERY).await;
        if let Err(error) = lock.check().await {
            return error.to_string();
        }
    }
}

/// Waits until this agent must stop acting, and returns the reason. Checking the lock is not enough, because the
/// session that holds the lock may still be connected to a former primary.
async fn until_unfit(external: &External, starts: u32) -> String {
    loop {
        if external.0.answer.borrow().topology.leader != external.0.name {
            return "the registry no longer names this agent as the leader".to_owned();
        }
        if let Some(why) = external.problem() {
            return why;
        }
        if external.starts() != starts {
            return "the server has restarted or failed over".to_owned();
        }
        sleep(POLL).await;
    }
}
