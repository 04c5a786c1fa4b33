//! Sets a tenant's login again from the registry, after the provider's failover has lost its password or `LOGIN`.
//!
//! Admission is a separate privilege, so a suspended tenant stays suspended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use reeve_database::Error;
use reeve_database::backoff::Backoff;
use reeve_database::identifiers::Ident;
use reeve_domain::TenantId;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::logins;
use crate::checks::health::{BrokenLogin, HealthChecker};
use crate::credentials::CredentialSelector;
use crate::executor::StepExecutor;
use crate::steps;

const POLL_EVERY: Duration = Duration::from_millis(500);
/// The first pause between attempts. Later ones are longer, because each password fetch writes an audit record.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(600);
const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs as long as the agent does. `repairs_changed`: also reset a password that was changed on the running server.
/// That stands in for the repair of rule F11, whose check needs an account that can read password verifiers.
pub async fn run(executor: Arc<StepExecutor>, health: HealthChecker, repairs_changed: bool) {
    let mut retries: BTreeMap<TenantId, Backoff> = BTreeMap::new();
    loop {
        sleep(POLL_EVERY).await;
        executor.hosting.wait_until_primary().await;
        let broken = health.broken_logins();
        retries.retain(|tenant, _| broken.contains_key(tenant));
        for (tenant, how) in broken {
            let is_due = retries.get(&tenant).is_none_or(|retry| retry.is_due(Instant::now()));
            if !is_due || (how == BrokenLogin::Changed && !repairs_changed) {
                continue;
            }
            match set_again(&executor, &tenant, how).await {
                Ok(is_set) => {
                    if is_set {
                        warn!(%tenant, ?how, "the server rejected a tenant's login; set it again from the registry");
                    }
                    health.note_login_set(&tenant);
                }
                Err(error) => {
                    warn!(%tenant, %error, "cannot set a rejected login again");
                    let retry = retries.entry(tenant);
                    retry
                        .or_insert_with(|| Backoff::between(FIRST_PAUSE, LONGEST_PAUSE))
                        .note(Instant::now());
                }
            }
        }
    }
}

async fn set_again(executor: &StepExecutor, tenant: &TenantId, how: BrokenLogin) -> Result<bool, Error> {
    let hosting = &executor.hosting;
    // Under the lock, no rotation can retire the login between the fetch and the change.
    let work = async {
        if !hosting.has_rules(tenant) || !super::is_ours(hosting.server(), tenant).await? {
            return Ok(false);
        }
        // Leave the inactive login alone during a rotation, which replaces that login's password itself.
        let closes_other = how == BrokenLogin::Lost && {
            let has_next = executor.credentials.has_next(tenant).await;
            !has_next.map_err(|error| Error::retry("CREDENTIAL", error))?
        };
        let fetched = executor.credentials.fetch(tenant, CredentialSelector::InForce).await;
        let login = fetched.map_err(|error| Error::retry("CREDENTIAL", error))?;
        if closes_other {
            // The lost rotation had retired the other login, perhaps because its password had leaked. Disable it again.
            let former = login.slot.other().ending();
            hosting.desired_logins().revoke(tenant, former)?;
            steps::disable_login(hosting, &Ident::role(tenant, former)).await?;
        }
        if how == BrokenLogin::Lost {
            // End this login's sessions too. If two rotations were lost, those sessions were opened with a retired
            // password.
            steps::disable_login(hosting, &Ident::role(tenant, login.slot.ending())).await?;
        }
        logins::enable(hosting, tenant, &login).await
    };
    let in_time = timeout(TIMEOUT, executor.with_tenant_lock(tenant, work)).await;
    in_time
        .unwrap_or_else(|_| Err(Error::retry("BUSY", "a step is running on the tenant, or a lock is held")))
}
