//! Drives each maintenance run: starts the work for its waiting tenants, and tracks their integrity checks. Only the
//! leader does this.

use std::collections::BTreeMap;
use std::time::Duration;

use reeve_domain::ids::MaintenanceId;
use reeve_domain::tenant::maintenance::check::{self, Verdict};
use reeve_domain::tenant::maintenance::{self, Begin, EndCheck, MaintenanceCommand, plan};
use reeve_domain::{Command, OperationId, Stamp, State, TenantId};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::rounds::{NodeRole, Rounds};
use super::wall;
use crate::{NodeContext, policy};

const EVERY: Duration = Duration::from_millis(250);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The time at which this leader requested each running check. A new leader requests the checks again.
type Requested = BTreeMap<(MaintenanceId, TenantId), Stamp>;

pub(super) async fn run(node: NodeContext, stop: CancellationToken) {
    let mut requested = Requested::new();
    let mut rounds = Rounds::after_pause(EVERY, &node, &stop);
    while let Some(role) = rounds.next().await {
        if role == NodeRole::Follower {
            requested.clear();
            continue;
        }
        let orders: Vec<MaintenanceCommand> = {
            let published = node.consensus.published();
            let ended = follow_checks(&node, &published.state, &mut requested);
            let due = plan::due(&published.state).into_iter().map(|(id, tenant)| {
                let operation = OperationId::from_random(rand::random());
                MaintenanceCommand::Begin(Begin { id, tenant, operation })
            });
            ended.into_iter().map(MaintenanceCommand::EndCheck).chain(due).collect()
        };
        for order in orders {
            if let Err(error) = propose(&node, order).await {
                warn!(error, "cannot advance a maintenance run; the leader keeps trying");
                break;
            }
        }
    }
}

/// Tracks the running integrity checks, and returns the checks that have ended. If a tenant's check has not been
/// requested yet, or the request was lost, sends a request to every member of the tenant's group.
fn follow_checks(node: &NodeContext, state: &State, requested: &mut Requested) -> Vec<EndCheck> {
    let before = std::mem::take(requested);
    let mut ended = Vec::new();
    for run in maintenance::open(state) {
        let checks = run.running.iter().filter(|(_, operation)| operation.is_none());
        for tenant in checks.filter_map(|(id, _)| state.tenants.get(id)) {
            let Some(group) = state.groups.get(&tenant.placement.group) else {
                continue;
            };
            let key = (run.id.clone(), tenant.id.clone());
            let mut since = before.get(&key).copied();
            // Read the pending requests before the reports, so that a request that completes meanwhile is not missed.
            let members = group.members.iter().map(|member| &member.name);
            let unanswered: Vec<_> =
                members.filter(|name| node.integrity.is_requested(name, tenant.id.as_str())).collect();
            let verdict = since.map_or(Verdict::Lost, |since| {
                node.integrity.with_reports(|reports| {
                    check::verdict(state, tenant, reports, (since, wall()), |member| {
                        unanswered.contains(&&member.name)
                    })
                })
            });
            match verdict {
                Verdict::Pending => {}
                Verdict::Lost => {
                    since = since.or(Some(wall()));
                    for member in &group.members {
                        node.integrity.request(member.name.clone(), [tenant.id.to_string()]);
                    }
                }
                Verdict::Ended(result) => {
                    ended.push(EndCheck { id: run.id.clone(), tenant: tenant.id.clone(), result })
                }
            }
            requested.extend(since.map(|since| (key, since)));
        }
    }
    ended
}

async fn propose(node: &NodeContext, command: MaintenanceCommand) -> Result<(), String> {
    let permit = policy::for_controller(&node.consensus).await;
    let permit = permit.map_err(|error| error.to_string())?;
    let committed = policy::propose(node, permit, Command::Maintenance(command), PROPOSE_TIMEOUT).await;
    let outcome = committed.map_err(|error| error.to_string())?.outcome;
    outcome.map(drop).map_err(|refusal| refusal.to_string())
}
