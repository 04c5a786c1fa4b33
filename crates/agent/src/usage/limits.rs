//! Applies each tenant's limits on the primary, after each sample.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use reeve_database::usage::Sample;
use reeve_database::usage::limits::{Change, apply, growth};
use reeve_domain::TenantId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use super::LatestOrders;
use crate::executor::StepExecutor;

/// A migration may have added tables to a blocked database.
const BLOCK_AGAIN_AFTER: Duration = Duration::from_secs(60);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn run(
    executor: Arc<StepExecutor>,
    mut samples: watch::Receiver<Arc<Sample>>,
    orders: LatestOrders,
) {
    let host = executor.host.clone();
    let mut blocked: BTreeMap<TenantId, Instant> = BTreeMap::new();
    while samples.changed().await.is_ok() {
        let sample = samples.borrow_and_update().clone();
        let Some(wanted) = orders.borrow().clone() else {
            continue;
        };
        blocked.retain(|_, at| at.elapsed() < BLOCK_AGAIN_AFTER);
        let busy = executor.touched_since(Instant::now());
        let idle = sample
            .report
            .databases
            .iter()
            .filter(|(id, _)| !busy.contains(*id));
        let mut changes = Vec::new();
        for (id, load) in idle {
            let limits = wanted.limits.get(id).copied();
            let applied = sample.databases.get(id).map(|database| database.connection_limit);
            let connections = limits
                .map(|(limit, _)| limit)
                .filter(|limit| Some(*limit) != applied);
            let growth = growth(
                limits.and_then(|(_, quota)| quota),
                load,
                blocked.contains_key(id),
            );
            let own = connections.map(Change::Connections).into_iter().chain(growth);
            changes.extend(own.map(|change| (id.clone(), change)));
        }
        for (tenant, change) in changes {
            let locked = executor.with_tenant_lock(&tenant, apply(host.server(), &tenant, change));
            match host.while_primary(timeout(CHANGE_TIMEOUT, locked)).await {
                None => break,
                Some(Ok(Ok(()))) => {
                    info!(%tenant, ?change, "applied a tenant's limit");
                    if change == Change::Block {
                        blocked.insert(tenant.clone(), Instant::now());
                    }
                }
                Some(failed) => {
                    warn!(%tenant, ?change, error = ?failed.map(Result::err), "cannot apply a tenant's limit; retrying");
                }
            }
        }
    }
}
