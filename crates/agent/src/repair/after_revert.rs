//! Repairs the tenants' logins on a server that was reverted to an earlier state. The repair starts when an operator
//! resumes the server. It sets every tenant's password again, because the revert may have undone a password rotation.
//! If the revert removed a tenant altogether, that tenant is reported as not ready.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use reeve_database::Error;
use reeve_database::identifiers::RoleSuffix;
use reeve_domain::TenantId;
use reeve_host::{Host, disk};
use reeve_proto::backoff::Backoff;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::lost_logins::set_again;
use crate::checks::health::BrokenLogin;
use crate::executor::StepExecutor;

const FILE: &str = "resumed.json";
const FORMAT: u32 = 1;
/// The first pause between attempts. Later pauses are longer, because each password fetch writes an audit record.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(600);

const HAS_ROLE: &str = "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = $1)";

/// The contents of [`FILE`]. Each resume has an epoch, and the agent saves that epoch after it has repaired all logins.
#[derive(Serialize, Deserialize)]
struct Repaired {
    format: u32,
    epoch: u64,
}

/// Repairs the logins each time an operator resumes the server. `resumed` holds the epoch of the latest resume.
pub(crate) async fn run(
    executor: Arc<StepExecutor>,
    host: Host,
    mut resumed: watch::Receiver<u64>,
    agent_dir: PathBuf,
) {
    let path = agent_dir.join(FILE);
    // If the file cannot be read, repeat the repair. The only cost is that the tenants' sessions are interrupted.
    let saved: Option<Repaired> = disk::read_state(&path, Some(FORMAT)).unwrap_or_default();
    let mut done = saved.map_or(0, |saved| saved.epoch);
    loop {
        let Ok(epoch) = resumed.wait_for(|epoch| *epoch > done).await.map(|epoch| *epoch) else {
            // The agent is stopping.
            return std::future::pending().await;
        };
        host.wait_until_primary().await;
        if host.while_primary(repair_all(&executor, &host)).await.is_none() {
            continue;
        }
        done = epoch;
        let bytes = serde_json::to_vec(&Repaired { format: FORMAT, epoch }).unwrap_or_default();
        if let Err(error) = disk::write_durably(&path, &bytes) {
            warn!(%error, "cannot save {FILE}; the next start of the agent sets the passwords again");
        }
    }
}

async fn repair_all(executor: &StepExecutor, host: &Host) {
    let mut due: BTreeSet<TenantId> = host.hba().allowlists().into_keys().collect();
    let mut pause = Backoff::between(FIRST_PAUSE, LONGEST_PAUSE);
    loop {
        for tenant in due.clone() {
            match repair(executor, host, &tenant).await {
                Ok(()) => drop(due.take(&tenant)),
                Err(error) => warn!(%tenant, %error, "cannot set the tenant's password again yet"),
            }
        }
        if due.is_empty() {
            return info!("the tenants' passwords match the registry again");
        }
        sleep(pause.note(Instant::now())).await;
    }
}

async fn repair(executor: &StepExecutor, host: &Host, tenant: &TenantId) -> Result<(), Error> {
    let has_role: bool = sqlx::query_scalar(HAS_ROLE).bind(tenant.as_str()).fetch_one(host.server()).await?;
    if has_role || host.hba().allowlist_of(tenant).is_none() {
        return set_again(executor, tenant, BrokenLogin::Lost).await.map(drop);
    }
    warn!(%tenant, "this tenant is missing: the server was reverted to a time before the tenant arrived");
    // Add the tenant to `desired_logins`, because the agent probes only the tenants listed there. The login probe
    // will fail, and so the tenant is reported as not ready.
    host.desired_logins().allow(tenant, RoleSuffix::A, "")
}
