//! Computes a group's admission: the list of tenants that may connect to the group, with their allowed addresses.
//! Every member renders its HBA rules from this list.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use serde::Serialize;

use super::Group;
use crate::digest;
use crate::ids::{OperationId, TenantId};
use crate::machine::operation::{DesiredChange, Goal, Kind, Operation, StepState, Task};
use crate::machine::state::State;
use crate::tenant::adoption::Adoption;
use crate::tenant::{AccessMode, Status, Tenant};
use crate::values::{Cidr, Name};

/// The HBA rules of one tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TenantAdmission<'a> {
    pub tenant: &'a TenantId,
    /// If empty, the agent uses its default allowlist.
    pub allowlist: &'a [Cidr],
    /// The tenant's services may not connect.
    pub blocked: bool,
    /// A step is changing the tenant's allowlist, and may still reject the change.
    pub changing: bool,
}

/// The tenants that have HBA rules on a group. If a running step of an operation is changing a tenant's rules, the
/// list already shows the result of that step. Otherwise an agent could undo the step's change when it renders its
/// rules from this list.
pub fn tenants<'a>(state: &'a State, group: &Name) -> impl Iterator<Item = TenantAdmission<'a>> + use<'a> {
    let placed = state.placed.get(group).into_iter().flatten();
    let group = group.clone();
    let arriving =
        state.begun_operations().filter(move |o| move_target(o) == Some(&group) && has_rules_on_target(o));
    placed.chain(arriving.map(|operation| &operation.tenant)).filter_map(|id| {
        let tenant = state.tenants.get(id)?;
        of_tenant(tenant, &state.operations, &state.adoptions)
    })
}

fn move_target(operation: &Operation) -> Option<&Name> {
    match operation.task.as_deref()? {
        Task::Move(task) => Some(&task.to),
        Task::MoveBack(task) => Some(&task.to),
        _ => None,
    }
}

/// Whether a moving tenant has HBA rules on the target group, but is not placed on that group yet.
fn has_rules_on_target(operation: &Operation) -> bool {
    let step = |goal| operation.step(goal).map(|step| step.state);
    matches!(step(Goal::AddHbaRules), Some(StepState::Open | StepState::Done))
        && step(Goal::SwitchGroup) != Some(StepState::Done)
}

type Operations = OrdMap<OperationId, Arc<Operation>>;
type Adoptions = OrdMap<TenantId, Adoption>;

/// Whether the tenant's logins are refused. On an adopted database, that includes the old logins.
fn is_blocked(tenant: &Tenant, adoptions: &Adoptions) -> bool {
    let is_closed = tenant.status == Status::Suspended || tenant.access_mode == AccessMode::Fenced;
    match adoptions.get(&tenant.id).filter(|adoption| adoption.group == tenant.placement.group) {
        Some(adoption) if !adoption.is_in_effect() => false,
        // The old application does not use the registry, so a conflict in a restored registry must not stop it.
        Some(adoption) if adoption.sealed.is_none() => is_closed,
        _ => is_closed || tenant.dispute.is_some(),
    }
}

fn of_tenant<'a>(
    tenant: &'a Tenant,
    operations: &'a Operations,
    adoptions: &Adoptions,
) -> Option<TenantAdmission<'a>> {
    let mut admission = TenantAdmission {
        tenant: &tenant.id,
        allowlist: &tenant.allowlist,
        blocked: is_blocked(tenant, adoptions),
        changing: false,
    };
    let Some(operation) = tenant.operation.as_ref().and_then(|id| operations.get(id)) else {
        return Some(admission);
    };
    let step = |goal| operation.steps.iter().find(|s| s.goal == goal).map(|s| s.state);
    let has_rules = match operation.kind {
        Kind::Onboard | Kind::Recover => {
            // An operation that builds a template database also has a `RemoveHbaRules` step, which removes the rules.
            matches!(step(Goal::AddHbaRules), Some(StepState::Open | StepState::Done))
                && matches!(step(Goal::RemoveHbaRules), None | Some(StepState::Waiting))
        }
        Kind::Offboard => matches!(step(Goal::RemoveHbaRules), Some(StepState::Waiting | StepState::Undoing)),
        _ => true,
    };
    // A deletion changes the tenant's status, and restores it only after its undo has brought the rules back.
    if let Some(Task::Delete(deletion)) = operation.task.as_deref() {
        admission.blocked |= deletion.status == Some(Status::Suspended);
    }
    if let Some(DesiredChange::Allowlist(wanted)) = &operation.wanted
        && step(Goal::UpdateHbaRules) == Some(StepState::Open)
    {
        admission.allowlist = wanted;
        admission.changing = true;
    }
    has_rules.then_some(admission)
}

/// A number that changes whenever a group's admission changes. The number is the same on every node, and is never 0.
pub fn version(state: &State, group: &Group) -> u64 {
    with_fence(hash(state, &group.name), group)
}

fn hash(state: &State, group: &Name) -> u64 {
    let hash = digest::of(&tenants(state, group).collect::<Vec<_>>());
    hash.iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

fn with_fence(hash: u64, group: &Group) -> u64 {
    hash << 2 | u64::from(group.fenced) << 1 | 1
}

/// Caches [`version`]. A group's version is computed again only after the HBA rules of a tenant on that group change.
#[derive(Default)]
pub struct VersionCache {
    tenants: OrdMap<TenantId, Arc<Tenant>>,
    operations: Operations,
    adoptions: Adoptions,
    hashes: BTreeMap<Name, u64>,
}

impl VersionCache {
    /// The group's admission version in `state`. `state` may be older than the State passed in the previous call.
    pub fn version(&mut self, state: &State, group: &Group) -> u64 {
        if !self.hashes.is_empty() {
            self.forget_changed(state);
        }
        self.tenants = state.tenants.clone();
        self.operations = state.operations.clone();
        self.adoptions = state.adoptions.clone();
        let known = self.hashes.entry(group.name.clone());
        with_fence(*known.or_insert_with(|| hash(state, &group.name)), group)
    }

    fn forget_changed(&mut self, state: &State) {
        let tenants = self.tenants.diff(&state.tenants).map(|item| &changed(item).id);
        for target in
            self.operations.diff(&state.operations).filter_map(|item| move_target(changed(item).as_ref()))
        {
            self.hashes.remove(target);
        }
        let operations = self.operations.diff(&state.operations);
        for id in tenants.chain(operations.map(|item| &changed(item).tenant)) {
            let sides = [
                (&self.tenants, &self.operations, &self.adoptions),
                (&state.tenants, &state.operations, &state.adoptions),
            ];
            let [before, after] = sides.map(|(tenants, operations, adoptions)| {
                let tenant = tenants.get(id)?;
                Some((&tenant.placement.group, of_tenant(tenant, operations, adoptions)?))
            });
            if before != after {
                if let Some(target) = state.holder(id).and_then(move_target) {
                    self.hashes.remove(target);
                }
                for (group, _) in before.into_iter().chain(after) {
                    self.hashes.remove(group);
                }
            }
        }
    }
}

fn changed<'a, K, V>(item: DiffItem<'a, 'a, K, V>) -> &'a V {
    match item {
        DiffItem::Add(_, value) | DiffItem::Remove(_, value) | DiffItem::Update { new: (_, value), .. } => {
            value
        }
    }
}
