//! Ends the undo of a move without waiting for a fenced or lost target, and cleans up there when the target returns.
//!
//! ```text
//! undo on the target ─(fenced or lost)─► the move ends, and the tenant's catalog has a `Leftover`
//! the target returns ─► the backup schedule starts a `Removal` ─► the `Leftover` is forgotten
//! ```
//! A removal drops the database that has the tenant's name. So the tenant must not be placed on a group while that
//! group has its leftover; see [`obstacle`].

use serde::{Deserialize, Serialize};

use super::online::switch;
use crate::backup::{self, deleted, take};
use crate::cluster::version::RELEASE_0_4;
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::operation::task::{self, NewTask, Workflow};
use crate::machine::operation::{self, Executor, Goal, Kind, Operation, Status, Step, Task};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::erasure::erase;
use crate::tenant::{Tenant, location_history};
use crate::values::Name;

/// How long a step waits for a target that is down but not fenced. This is enough for a restart or a failover.
pub const WAIT_MS: u64 = 30_000;

/// What an undone move may have left on its target: the tenant's roles, and a partial or complete copy of its data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Leftover {
    pub group: Name,
    /// The move.
    pub operation: OperationId,
    pub since: Stamp,
    /// Whether the move had begun `create_database`. If not, a database with the tenant's name is not the move's, and
    /// must not be dropped.
    pub has_database: bool,
    /// Whether the move had begun `load_database`.
    pub has_rows: bool,
}

/// The task that removes a leftover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Removal {
    pub leftover: Leftover,
}

/// A tenant's leftovers, at most one for each group. The tenant may have been deleted.
pub fn of<'a>(state: &'a State, tenant: &TenantId) -> &'a [Leftover] {
    state.backups.get(tenant).map_or(&[], |catalog| catalog.leftovers.as_slice())
}

/// A tenant's leftovers that may hold its rows.
pub(crate) fn with_rows<'a>(
    state: &'a State,
    tenant: &TenantId,
) -> impl Iterator<Item = &'a Leftover> + use<'a> {
    of(state, tenant).iter().filter(|leftover| leftover.has_rows)
}

/// Whether a group has a leftover of this tenant.
pub(crate) fn is_on(state: &State, tenant: &TenantId, group: &Name) -> bool {
    of(state, tenant).iter().any(|leftover| leftover.group == *group)
}

/// Whether a group has a leftover of any tenant.
pub(super) fn are_on(state: &State, group: &Name) -> bool {
    state.backups.keys().any(|tenant| is_on(state, tenant, group))
}

/// Why a leftover keeps the tenant from being placed on a group.
pub(crate) fn obstacle(state: &State, tenant: &Tenant, group: &Name) -> Option<String> {
    is_on(state, &tenant.id, group).then(|| {
        format!(
            "group {group} still has what an undone move of {0} left; `reeve backup ls {0}` shows it until it is removed",
            tenant.slug
        )
    })
}

/// The group that the operation must stop waiting for: the target of a move that is being undone, or the group of a
/// removal.
pub(crate) fn lost_target<'a>(state: &State, operation: &'a Operation, now: Stamp) -> Option<&'a Name> {
    let (step, _) = operation.open_step()?;
    let target = match (operation.task.as_deref()?, operation.status) {
        (Task::Move(task), Status::Undoing) => &task.to,
        (Task::MoveBack(task), Status::Undoing) => &task.to,
        (Task::TrialLoad(task), Status::Undoing) => &task.to,
        (Task::RemoveLeftover(task), _) => &task.leftover.group,
        _ => return None,
    };
    let has_waited = step.started.is_some_and(|started| now.millis_since(started) >= WAIT_MS);
    let is_lost = state.group(target).ok()?.fenced || (has_waited && !switch::is_up(state, target));
    (is_lost && runs_on(step, target) && state.cluster.version >= RELEASE_0_4).then_some(target)
}

fn runs_on(step: &Step, group: &Name) -> bool {
    matches!(&step.executor, Executor::PrimaryOf(own) if own == group)
}

/// Records that a move leaves its work on `target`. Returns the warning for the operator.
pub(crate) fn record(state: &mut State, at: Stamp, operation: &Operation, target: &Name) -> String {
    let has_begun = |goal| operation.step(goal).is_some_and(|step| step.attempt > 0);
    let leftover = Leftover {
        group: target.clone(),
        operation: operation.id.clone(),
        since: at,
        has_database: has_begun(Goal::CreateDatabase),
        has_rows: has_begun(Goal::LoadDatabase),
    };
    backup::edit(state, &operation.tenant, |catalog| catalog.leftovers.push(leftover));
    format!(
        "group {target} may still have the tenant's roles and a copy of its data; they are removed when that group is \
         up and not fenced"
    )
}

/// Whether the undo of this step is left to a removal.
pub(crate) fn covers(state: &State, operation: &Operation, step: &Step) -> bool {
    let mut all = of(state, &operation.tenant).iter();
    all.any(|leftover| leftover.operation == operation.id && runs_on(step, &leftover.group))
}

/// Forgets all leftovers after a restore of the registry. Since its backup, a tenant may have moved to the group of its
/// leftover, so a removal could drop live data. The isolation check reports what remains as unknown.
pub(crate) fn forget_all(state: &mut State) {
    let known = state.backups.keys().filter(|tenant| !of(state, tenant).is_empty());
    for tenant in known.cloned().collect::<Vec<_>>() {
        for leftover in with_rows(state, &tenant).cloned().collect::<Vec<_>>() {
            location_history::record(state, &tenant, &leftover.group);
        }
        backup::edit(state, &tenant, |catalog| catalog.leftovers.clear());
    }
}

/// A tenant's leftovers that can be removed now.
pub(crate) fn removable<'a>(state: &'a State, tenant: &'a TenantId) -> impl Iterator<Item = &'a Leftover> {
    of(state, tenant).iter().filter(move |leftover| {
        let group = state.groups.get(&leftover.group).filter(|group| !group.fenced);
        let primary = group.and_then(|group| group.primary_member());
        primary.is_some_and(|primary| operation::supports(primary, Goal::RemoveCopy))
            && switch::is_up(state, &leftover.group)
            && !is_placed_on(state, tenant, &leftover.group)
    })
}

fn is_placed_on(state: &State, tenant: &TenantId, group: &Name) -> bool {
    state.tenants.get(tenant).is_some_and(|tenant| tenant.placement.group == *group)
}

impl Removal {
    pub(crate) fn start(
        self,
        state: &mut State,
        at: Stamp,
        actor: &str,
        tenant: TenantId,
        id: OperationId,
    ) -> Result<Change, Refusal> {
        let goals: &[Goal] = match self.leftover.has_database {
            true => &[Goal::RemoveCopy],
            false => &[Goal::DropSideDatabase, Goal::DropRoles],
        };
        let steps =
            goals.iter().map(|goal| (*goal, Executor::PrimaryOf(self.leftover.group.clone()))).collect();
        let new = NewTask {
            id,
            kind: Kind::Expire,
            tenant,
            steps,
            task: Task::RemoveLeftover(self),
            turn: take::scheduling(true),
        };
        task::start(state, at, actor, new)
    }
}

impl Workflow for Removal {
    fn check(&self, state: &State, tenant: &TenantId) -> Result<(), Refusal> {
        deleted::slug_of(state, tenant)?;
        match of(state, tenant).contains(&self.leftover) && !is_placed_on(state, tenant, &self.leftover.group)
        {
            true => Ok(()),
            false => Err(Refusal::field("group", "has nothing left of a move")),
        }
    }

    fn ended(&self, state: &mut State, at: Stamp, operation: &Operation) {
        if self.leftover.has_database && operation.status == Status::Done {
            erase::note_removed_leftover(state, at, &operation.tenant, &self.leftover.group);
        }
        if self.leftover.has_rows {
            location_history::record(state, &operation.tenant, &self.leftover.group);
        }
        backup::edit(state, &operation.tenant, |catalog| {
            catalog.expiry_failure = catalog.failure_of(operation, at);
            if operation.status == Status::Done {
                catalog.leftovers.retain(|leftover| *leftover != self.leftover);
            }
        });
    }
}
