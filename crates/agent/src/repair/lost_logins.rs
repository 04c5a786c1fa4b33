//! Restores a tenant's login with the password from the registry. A failover at the provider can lose a recent change
//! to the role's password or to its `LOGIN` attribute.
//!
//! A suspended tenant stays suspended, because this repair does not grant `CONNECT`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use reeve_database::Error;
use reeve_database::identifiers::Ident;
use reeve_domain::TenantId;
use reeve_proto::backoff::Backoff;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::logins;
use crate::checks::health::{BrokenLogin, HealthChecker};
use crate::credentials::CredentialSelector;
use crate::executor::StepExecutor;
use crate::steps;

const POLL_EVERY: Duration = Duration::from_millis(500);
/// The first pause between attempts. Later pauses are longer, because each attempt fetches the password, and frequent
/// fetches would flood the audit log.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(600);
const TIMEOUT: Duration = Duration::from_secs(10);

/// Restores broken logins for as long as the agent runs.
///
/// If `repairs_changed` is true, also resets a password that was changed on the running server. Isolation rule F11
/// normally detects such a change, but only if the agent's account can read password verifiers.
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
                        warn!(%tenant, ?how, "the server rejected a tenant's login; the agent restored it from the registry");
                    }
                    health.note_login_set(&tenant);
                }
                Err(error) => {
                    warn!(%tenant, %error, "cannot restore a login that the server rejects");
                    let retry = retries.entry(tenant);
                    retry
                        .or_insert_with(|| Backoff::between(FIRST_PAUSE, LONGEST_PAUSE))
                        .note(Instant::now());
                }
            }
        }
    }
}

pub(super) async fn set_again(
    executor: &StepExecutor,
    tenant: &TenantId,
    how: BrokenLogin,
) -> Result<bool, Error> {
    let hosting = &executor.hosting;
    // `work` runs under the tenant's lock. Otherwise a rotation could retire the login between fetching its password
    // and enabling the login.
    let work = async {
        if !hosting.has_rules(tenant) || !super::is_ours(hosting.server(), tenant).await? {
            return Ok(false);
        }
        // During a rotation, leave the inactive login alone, because the rotation replaces that login's password.
        let closes_other = how == BrokenLogin::Lost && {
            let has_next = executor.credentials.has_next(tenant).await;
            !has_next.map_err(|error| Error::retry("CREDENTIAL", error))?
        };
        let fetched = executor.credentials.fetch(tenant, CredentialSelector::InForce).await;
        let login = fetched.map_err(|error| Error::retry("CREDENTIAL", error))?;
        if closes_other {
            // The failover may have undone a rotation, and so enabled the former login again. Disable that login,
            // because its password may have leaked.
            let former = login.slot.other().ending();
            hosting.desired_logins().revoke(tenant, former)?;
            steps::disable_login(hosting, &Ident::role(tenant, former)).await?;
        }
        if how == BrokenLogin::Lost {
            // End the active login's sessions too. Rotations alternate between two logins, so if the failover undid
            // two rotations, the active login has its old password again. Its sessions were then opened with that
            // retired password.
            steps::disable_login(hosting, &Ident::role(tenant, login.slot.ending())).await?;
        }
        logins::enable(hosting, tenant, &login).await
    };
    let in_time = timeout(TIMEOUT, executor.with_tenant_lock(tenant, work)).await;
    in_time
        .unwrap_or_else(|_| Err(Error::retry("BUSY", "a step is running on the tenant, or a lock is held")))
}
