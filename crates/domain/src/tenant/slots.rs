//! Decides about the logical replication slots that other programs, such as Debezium, have in a tenant's database.
//!
//! A slot belongs to one database on one server. A restore in place, its undo, a move and a deletion all end it.

use std::collections::BTreeMap;

use crate::backup;
use crate::backup::restore::Purpose;
use crate::cluster::version::RELEASE_0_5;
use crate::consequence::{Consequence, Kind, some_names};
use crate::ids::TenantId;
use crate::machine::command::Command;
use crate::machine::operation::{self, Goal, Operation, Task};
use crate::machine::state::{Change, State};
use crate::relocation::evacuation::Plan;
use crate::relocation::{self, online};
use crate::values::Name;

/// Announced by an agent that lists such slots, and checks them in its steps.
pub const CAPABILITY: &str = "foreign_slots";
/// The code of a step that stopped because of a slot.
pub const SLOT_LOSS: &str = "SLOT_LOSS";

/// The slots on one server, as its agent has just reported them.
#[derive(Clone, Debug, Default)]
pub struct Slots {
    pub names: BTreeMap<TenantId, Vec<String>>,
    /// Reeve's account may not drop a slot.
    pub lacks_privilege: bool,
}

/// Whether commands can store that the loss of slots is accepted.
pub fn are_checked(state: &State) -> bool {
    state.cluster.version >= RELEASE_0_5
}

/// The tenants whose slots a command would end. They are all on one group.
pub fn tenants_of(state: &State, command: &Command) -> Vec<TenantId> {
    let tenant = match command {
        Command::DeleteTenant(order) => &order.tenant,
        Command::Backup(backup::Command::Restore(order)) => &order.tenant,
        Command::Backup(backup::Command::UndoRestore(order)) => &order.tenant,
        Command::Relocation(relocation::Command::Move(order)) => &order.tenant,
        Command::Relocation(relocation::Command::MoveBack(order)) if !order.compare_only => &order.tenant,
        Command::Relocation(relocation::Command::Evacuate(order)) => {
            let moves = match &order.plan {
                Plan::Drain { .. } => true,
                Plan::Upgrade(upgrade) => !upgrade.trial_only,
                Plan::Recover(_) => false,
            };
            let is_moved = |id: &&TenantId| moves && (order.tenants.is_empty() || order.tenants.contains(id));
            return state.placed.get(&order.group).into_iter().flatten().filter(is_moved).cloned().collect();
        }
        _ => return Vec::new(),
    };
    vec![tenant.clone()]
}

/// The agent that knows the slots of a tenant's database.
pub fn agent_of<'a>(state: &'a State, tenant: &TenantId) -> Option<&'a Name> {
    let group = state.groups.get(&state.tenants.get(tenant)?.placement.group)?;
    let primary = group.primary_member()?;
    (are_checked(state) && primary.facts.steps.contains(CAPABILITY)).then_some(&primary.name)
}

/// The consequence of replacing or dropping the databases of these tenants.
pub fn consequence(state: &State, tenants: &[TenantId], slots: &Slots) -> Option<Consequence> {
    let of_tenant = |id: &TenantId| {
        let (slug, names) = (&state.tenants.get(id)?.slug, slots.names.get(id)?);
        Some(Vec::from_iter(names.iter().map(|name| format!("{name} of {slug}"))))
    };
    let named: Vec<String> = tenants.iter().filter_map(of_tenant).flatten().collect();
    let lost = match named.len() {
        0 => return None,
        1 => format!("the replication slot {} would be dropped, and its consumer", some_names(&named)),
        _ => format!("the replication slots {} would be dropped, and their consumers", some_names(&named)),
    };
    let remedy = match slots.lacks_privilege {
        true => "; Reeve's account lacks REPLICATION, so run pg_drop_replication_slot yourself first",
        false => "",
    };
    Some(Kind::SlotLoss.because(format!("{lost} must start again{remedy}")))
}

/// What a dry run lists if the agent did not answer.
pub fn not_checked(agent: &Name) -> Consequence {
    Kind::SlotLoss.perhaps(format!(
        "replication slots are not checked, because the agent {agent} did not answer; the operation stops if it finds one"
    ))
}

/// Stores a command's acceptance in the operation that the command has opened.
pub(crate) fn record_acceptance(state: &mut State, change: &Change, is_accepted: bool) {
    if let Some(id) = change.operation.as_ref().filter(|_| is_accepted) {
        operation::edit(state, id, |operation| operation.drop_slots = true);
    }
}

/// Whether the operation may drop slots, for a step that must look for them. `None` for any other step.
///
/// An operation looks in its first step on the tenant's server, and again before each step that cannot be undone.
pub fn may_drop(state: &State, operation: &Operation, goal: Goal) -> Option<bool> {
    let is_deletion = operation.kind == operation::Kind::Offboard;
    let looks = match operation.task.as_deref() {
        _ if is_deletion => matches!(goal, Goal::RemoveHbaRules | Goal::DropDatabase),
        Some(Task::Restore(restore)) => {
            restore.purpose == Purpose::Replace && matches!(goal, Goal::LoadDatabase | Goal::SwapDatabase)
        }
        Some(Task::Move(_) | Task::MoveBack(_)) => matches!(
            goal,
            Goal::PublishChanges
                | Goal::FollowChanges
                | Goal::FreezeWrites
                | Goal::ConfirmFreeze
                | Goal::RetireDatabase
        ),
        _ => false,
    };
    // A copy's rows must be gone when it expires.
    let expires = state.masks.copies.get(&operation.tenant).and_then(|copy| copy.expires);
    let has_expired = is_deletion && expires.is_some_and(|expires| expires <= operation.created);
    let of_move = online::of(operation).is_some_and(|online| online.options.drop_slots);
    (looks && are_checked(state)).then_some(operation.drop_slots || of_move || has_expired)
}
