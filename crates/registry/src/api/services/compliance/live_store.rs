//! Looks for missing or unreadable objects in the audit store. A compliance report shows these faults in its checks of
//! the audit log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt, stream};
use reeve_domain::audit::store::regional;
use reeve_domain::compliance::{Check, Outcome};
use reeve_domain::values::Name;
use reeve_domain::{State, Tenant};
use tokio::time::{Instant, timeout_at};

use crate::NodeContext;
use crate::audit_log::presence::{Fault, Probe};

/// The total timeout for the reads of one call.
const TIMEOUT: Duration = Duration::from_secs(3);
const PARALLEL: usize = 32;

/// The objects that are lost or could not be checked.
pub(super) struct Faults {
    checkpoints: Option<Fault>,
    members: BTreeMap<Name, Fault>,
}

impl Faults {
    /// Checks that the audit store holds the last checkpoint. For each group member that hosts one of `tenants`, also
    /// checks that the store holds the member's last audit log segment.
    pub(super) async fn find(node: &NodeContext, state: &State, tenants: &[&Tenant]) -> Faults {
        let deadline = Instant::now() + TIMEOUT;
        let stores = regional::all(state).into_iter().cloned().collect();
        let opened = timeout_at(deadline, Probe::open(node, state, stores)).await;
        let probe = opened.as_ref().ok();
        let (mut names, mut reads) = (BTreeSet::new(), Vec::new());
        for tenant in tenants {
            names.extend(members_of(state, tenant));
        }
        for name in names {
            if let Some(head) = state.audit_store.members.get(&name) {
                reads.push(async move {
                    let read = async { probe.ok_or_else(late)?.last_segment(&name, head).await };
                    let fault = fault_by(deadline, read).await;
                    fault.map(|fault| (name, fault))
                });
            }
        }
        let checkpoints = async {
            let probe = probe.ok_or_else(late)?;
            probe.last_checkpoint().await?;
            probe.lost_checkpoint().await
        };
        let members = stream::iter(reads).buffer_unordered(PARALLEL).collect::<Vec<_>>();
        let (checkpoints, members) = tokio::join!(fault_by(deadline, checkpoints), members);
        Faults { checkpoints, members: members.into_iter().flatten().collect() }
    }

    pub(super) fn amend_fleet(&self, checks: &mut [Check]) {
        amend(checks, "audit_checkpoints", self.checkpoints.as_ref());
    }

    pub(super) fn amend_tenant(&self, state: &State, tenant: &Tenant, checks: &mut [Check]) {
        for member in members_of(state, tenant) {
            amend(checks, "database_audit", self.members.get(&member));
        }
    }
}

fn members_of(state: &State, tenant: &Tenant) -> Vec<Name> {
    let group = state.groups.get(&tenant.placement.group);
    let members = group.iter().flat_map(|group| &group.members);
    members.map(|member| member.name.clone()).collect()
}

fn late() -> Fault {
    Fault::NotChecked("the audit store did not answer in time".to_owned())
}

async fn fault_by(deadline: Instant, read: impl Future<Output = Result<(), Fault>>) -> Option<Fault> {
    timeout_at(deadline, read).await.unwrap_or_else(|_| Err(late())).err()
}

/// Adds a fault's description to the evidence of each check with the given name. The description goes first, unless
/// the check already has a worse outcome.
fn amend(checks: &mut [Check], name: &str, fault: Option<&Fault>) {
    let (outcome, why) = match fault {
        Some(Fault::Lost(why)) => (Outcome::Failed, why),
        Some(Fault::NotChecked(why)) => (Outcome::NotChecked, why),
        None => return,
    };
    for check in checks.iter_mut().filter(|check| check.name == name) {
        check.evidence = match outcome >= check.outcome {
            true => format!("{why}; {}", check.evidence),
            false => format!("{}; {why}", check.evidence),
        };
        check.outcome = check.outcome.max(outcome);
    }
}
