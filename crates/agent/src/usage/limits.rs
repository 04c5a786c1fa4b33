//! Makes the primary's PostgreSQL match tenants' connection limits and quotas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use reeve_domain::TenantId;
use reeve_domain::usage::Load;
use reeve_domain::usage::limits::Quota;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

use super::{LatestOrders, Sample};
use crate::executor::StepExecutor;
use crate::postgres::identifiers::{Ident, RoleSuffix};
use crate::postgres::{Error, Instance};

const BLOCK: &str = include_str!("block_growth.sql");
/// This locks no table, so it neither waits for readers nor ends them.
const ALLOW: [&str; 2] = [
    "CREATE OR REPLACE FUNCTION pg_catalog.reeve_refuse_growth() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'",
    "ALTER FUNCTION pg_catalog.reeve_refuse_growth() OWNER TO ctl_agent",
];
const DROP_TRIGGERS: [&str; 2] = [
    "SET LOCAL lock_timeout = '50ms'",
    "DROP FUNCTION pg_catalog.reeve_refuse_growth() CASCADE",
];
/// A migration may have added tables to a blocked database.
const BLOCK_AGAIN_AFTER: Duration = Duration::from_secs(60);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Connections(u32),
    Block,
    Allow,
}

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
            let locked = executor.with_tenant_lock(&tenant, apply(&host, &tenant, change));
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

/// What a database's size asks for. While the size is not known, a blocked database stays so.
fn growth(quota: Option<Quota>, load: &Load, was_blocked_lately: bool) -> Option<Change> {
    let must_block = match quota.filter(|quota| quota.blocks_growth) {
        Some(quota) => quota.is_reached(load.size_bytes?),
        None => false,
    };
    match (must_block, load.growth_blocked) {
        (true, true) if was_blocked_lately => None,
        (true, _) => Some(Change::Block),
        (false, true) => Some(Change::Allow),
        (false, false) => None,
    }
}

async fn apply(host: &Instance, tenant: &TenantId, change: Change) -> Result<(), Error> {
    let database = tenant.as_str();
    match change {
        Change::Connections(limit) => {
            let login = |suffix| {
                format!(
                    "ALTER ROLE {} CONNECTION LIMIT {limit}",
                    Ident::role(tenant, suffix).quoted()
                )
            };
            // As when the database is created.
            let total = format!(
                "ALTER DATABASE {} CONNECTION LIMIT {}",
                Ident::of(tenant).quoted(),
                limit * 2 + 5
            );
            let statements = [login(RoleSuffix::A), login(RoleSuffix::B), total];
            host.execute_ending_blockers("postgres", &statements).await
        }
        // A writer that does not commit soon is ended. It may be the one that fills the disk.
        Change::Block => host.execute_ending_blockers(database, &[BLOCK.to_owned()]).await,
        Change::Allow => {
            host.in_one_transaction(database, &ALLOW.map(str::to_owned))
                .await?;
            if let Err(error) = host
                .in_one_transaction(database, &DROP_TRIGGERS.map(str::to_owned))
                .await
            {
                debug!(%tenant, %error, "tables are in use, so the quota's triggers stay; they do nothing now");
            }
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_is_blocked_exactly_while_a_blocking_quota_is_reached() {
        let quota = |blocks_growth| {
            Some(Quota {
                bytes: 100,
                blocks_growth,
            })
        };
        for (quota, size_bytes, growth_blocked, lately, expected) in [
            (quota(true), Some(99), false, false, None),
            (quota(true), Some(100), false, true, Some(Change::Block)),
            (quota(true), Some(100), true, true, None),
            (quota(true), Some(100), true, false, Some(Change::Block)),
            (quota(true), Some(99), true, true, Some(Change::Allow)),
            (quota(true), None, true, false, None),
            (quota(false), Some(200), false, false, None),
            (quota(false), None, true, true, Some(Change::Allow)),
            (None, Some(200), true, true, Some(Change::Allow)),
        ] {
            let load = Load {
                size_bytes,
                growth_blocked,
                ..Load::default()
            };
            assert_eq!(growth(quota, &load, lately), expected, "{quota:?} {load:?}");
        }
    }
}
