//! Enforces each tenant's connection limit and size quota. This runs on the primary, after each load sample.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use reeve_database::Error;
use reeve_database::usage::Sample;
use reeve_database::usage::limits::{Change, apply, drop_triggers, growth, has_triggers};
use reeve_domain::TenantId;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

use super::LatestOrders;
use crate::executor::StepExecutor;

/// How often to reinstall the triggers that stop a database from growing beyond its quota. This is needed because a
/// migration may have added tables, or may have dropped or disabled a trigger.
const BLOCK_AGAIN_AFTER: Duration = Duration::from_secs(60);
const DROP_AGAIN_AFTER: Duration = Duration::from_secs(60);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn run(
    executor: Arc<StepExecutor>,
    mut samples: watch::Receiver<Arc<Sample>>,
    orders: LatestOrders,
) {
    let hosting = executor.hosting.clone();
    let mut blocked: BTreeMap<TenantId, Instant> = BTreeMap::new();
    // The triggers that enforce a quota stay in a database after it is allowed to grow again. For each database, this
    // map holds the time at which to look for such leftover triggers. `None` means that they are known to be gone.
    let mut leftovers: BTreeMap<TenantId, Option<Instant>> = BTreeMap::new();
    while samples.changed().await.is_ok() {
        let sample = samples.borrow_and_update().clone();
        let Some(wanted) = orders.borrow().clone() else {
            continue;
        };
        blocked.retain(|_, at| at.elapsed() < BLOCK_AGAIN_AFTER);
        let busy = executor.touched_since(Instant::now());
        let idle = sample.report.databases.iter().filter(|(id, _)| !busy.contains(*id));
        let mut changes = Vec::new();
        for (id, load) in idle {
            let limits = wanted.limits.get(id).copied();
            if limits.is_some_and(|(_, quota)| quota.is_some()) {
                leftovers.entry(id.clone()).or_insert(Some(Instant::now()));
            }
            let applied = sample.databases.get(id).map(|database| database.connection_limit);
            let connections = limits.map(|(limit, _)| limit).filter(|limit| Some(*limit) != applied);
            let growth = growth(limits.and_then(|(_, quota)| quota), load, blocked.contains_key(id));
            let own = connections.map(Change::Connections).into_iter().chain(growth);
            changes.extend(own.map(|change| (id.clone(), change)));
        }
        for (tenant, change) in changes {
            let locked = executor.with_tenant_lock(&tenant, apply(hosting.server(), &tenant, change));
            match hosting.while_primary(timeout(CHANGE_TIMEOUT, locked)).await {
                None => break,
                Some(Ok(Ok(()))) => {
                    info!(%tenant, ?change, "applied a tenant's limit");
                    match change {
                        Change::Block => _ = blocked.insert(tenant.clone(), Instant::now()),
                        Change::Allow => _ = leftovers.insert(tenant.clone(), Some(Instant::now())),
                        Change::Connections(_) => {}
                    }
                }
                Some(failed) => {
                    warn!(%tenant, ?change, error = ?failed.map(Result::err), "cannot apply a tenant's limit; retrying");
                }
            }
        }

        // Drop leftover triggers in only one database per round, so that the cleanup does not delay new limits.
        let is_due = |id: &TenantId, at: Option<Instant>| {
            let is_allowed = sample.report.databases.get(id).is_some_and(|load| !load.growth_blocked);
            is_allowed
                && !blocked.contains_key(id)
                && !busy.contains(id)
                && at.is_some_and(|at| at <= Instant::now())
        };
        if let Some((tenant, at)) = leftovers.iter_mut().find(|(id, at)| is_due(id, **at)) {
            match hosting.while_primary(timeout(CHANGE_TIMEOUT, drop_leftovers(&executor, tenant))).await {
                None => {}
                Some(Ok(Ok(()))) => *at = None,
                Some(failed) => {
                    debug!(%tenant, error = ?failed.map(Result::err), "cannot drop a quota's triggers yet");
                    *at = Some(Instant::now() + DROP_AGAIN_AFTER);
                }
            }
        }
    }
}

async fn drop_leftovers(executor: &StepExecutor, tenant: &TenantId) -> Result<(), Error> {
    let server = executor.hosting.server();
    if !has_triggers(server, tenant).await? {
        return Ok(());
    }
    executor.with_tenant_lock(tenant, drop_triggers(server, tenant)).await
}
