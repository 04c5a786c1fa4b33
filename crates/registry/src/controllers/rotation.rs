//! Starts the credential rotations that the schedule or a revocation calls for, a few at a time, on the leader only.

use std::time::Duration;

use reeve_domain::group::usage::Reports;
use reeve_domain::machine::operation::{Priority, SchedulingOptions};
use reeve_domain::tenant::counts::TenantCounts;
use reeve_domain::tenant::credential::Rotate;
use reeve_domain::tenant::credential::rotation_schedule::{Schedule, due};
use reeve_domain::{Command, OperationId, State, TenantId};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use super::rounds::{NodeRole, Rounds};
use crate::config::Rotation;
use crate::node::loops;
use crate::{NodeContext, controllers, policy};

const EVERY: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(node: NodeContext, settings: Rotation, stop: CancellationToken) {
    node.metrics.rotation_every_seconds.set((settings.every_ms / 1_000) as i64);
    let mut rounds = Rounds::every(EVERY, &node, &stop);
    let mut tenant_counts = TenantCounts::default();
    while let Some(role) = rounds.next().await {
        match role {
            NodeRole::Leader => round(&node, settings, &mut tenant_counts).await,
            NodeRole::Follower => tenant_counts = TenantCounts::default(),
        }
    }
}

async fn round(node: &NodeContext, settings: Rotation, tenant_counts: &mut TenantCounts) {
    let mut counted = std::mem::take(tenant_counts);
    let published = node.consensus.published();
    let state = &published.state;
    let schedule = Schedule { every_ms: settings.every_ms, at_once_max: settings.at_once };
    // Planning may read every tenant, so it runs on a low-priority thread, where it does not delay API calls. If the
    // thread cannot start, the next round tries again.
    let (seen, liveness) = (published.clone(), node.liveness.own());
    // The reports are large, and are needed only for a password that is overdue.
    let is_needed = counted.has_credential_aged(controllers::now(state), settings.every_ms);
    let reports = match settings.every_ms > 0 && is_needed {
        true => node.usage.with_reports(Reports::clone),
        false => Reports::default(),
    };
    let due = loops::in_background(move || {
        counted.take(&seen.state);
        let now = controllers::now(&seen.state);
        (due(&seen.state, &counted, &liveness, &reports, now, schedule), counted)
    });
    let (due, counted) = due.await.unwrap_or_default();
    *tenant_counts = counted;
    if due.is_empty() {
        return;
    }
    let permit = match policy::for_controller(&node.consensus).await {
        Ok(permit) => permit,
        Err(error) => return warn!(%error, "leadership is not confirmed; credential rotation is postponed"),
    };
    for tenant in due {
        let Some(order) = order(node, state, &tenant, settings.grace_ms) else {
            continue;
        };
        info!(%tenant, version = order.next.version, "a credential is due for rotation");
        let command = Command::RotateCredential(order);
        match policy::propose(node, permit.clone(), command, TIMEOUT).await {
            Ok(committed) => {
                if let Err(refusal) = committed.outcome {
                    warn!(%tenant, %refusal, "the rotation was not started; it will be evaluated again");
                }
            }
            Err(error) => {
                warn!(%tenant, %error, "the rotation was not started; retrying")
            }
        }
    }
}

/// Builds the rotation command. The leader generates and encrypts the new credential before it proposes the command.
fn order(node: &NodeContext, state: &State, id: &TenantId, grace_ms: u64) -> Option<Rotate> {
    let tenant = state.tenants.get(id)?;
    match node.authority.next_credential(id, &tenant.credential) {
        Ok(next) => Some(Rotate {
            tenant: id.clone(),
            operation: OperationId::from_random(rand::random()),
            etag: String::new(),
            next,
            leaked: false,
            grace_ms,
            turn: SchedulingOptions { queue: false, priority: Priority::Background },
        }),
        Err(cause) => {
            error!(tenant = %id, %cause, "cannot encrypt a credential");
            None
        }
    }
}
