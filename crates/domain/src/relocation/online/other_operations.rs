//! Decides which other operations may run on a tenant during its online move, which can last for days.

use super::switch;
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::operation::{self, Executor, Goal, Kind, Operation, Priority, Status, StepState};
use crate::machine::refusal::Refusal;
use crate::machine::state::State;

/// Whether a move currently lets the operations in [`runs_beside`] use its tenant's database. The move allows this in
/// three phases: during `follow_changes`, after the switch to the target, and after the source's steps were undone.
pub(crate) fn shares_database(operation: &Operation) -> bool {
    let has = |goal, state| operation.step(goal).is_some_and(|step| step.state == state);
    operation.is_online_move()
        && ((operation.is_running(Goal::FollowChanges) && !switch::is_holding(operation))
            || has(Goal::SwitchGroup, StepState::Done)
            || has(Goal::PublishChanges, StepState::Undone))
}

/// Whether an operation of this kind may run during an online move. A restore drill is excluded, because the move
/// could not drop the tenant's roles on the source while the drill's scratch database exists. A drift check is
/// excluded, because the move changes replica identities, and the check would report those changes as drift.
pub(crate) fn runs_beside(kind: Kind) -> bool {
    matches!(kind, Kind::Backup | Kind::Verify | Kind::Expire | Kind::Export)
}

/// Whether a moving tenant may be suspended and resumed. Both are allowed once the move has finished its login probes
/// on the target.
pub(crate) fn allows_suspension(state: &State, tenant: &TenantId) -> bool {
    let publish = state.holder(tenant).and_then(|o| o.step(Goal::PublishChanges));
    publish.is_some_and(|step| step.state != StepState::Waiting)
}

/// Refuses an urgent password rotation during an online move that has not switched yet. Until the switch, the tenant's
/// login roles exist on both groups, and a rotation has to wait. An urgent rotation cannot wait that long.
pub(crate) fn check_urgent_rotation(state: &State, tenant: &TenantId) -> Result<(), Refusal> {
    let is_ahead = |o: &&Operation| {
        o.status == Status::Running
            && o.is_online_move()
            && super::of(o).is_some_and(|online| online.switched.is_none())
    };
    let Some(Operation { id, slug, .. }) = state.holder(tenant).filter(is_ahead) else {
        return Ok(());
    };
    Err(state.tenant(tenant)?.wrong_state(&format!(
        "its password cannot change during an online move; run `reeve op cancel {id}` and rotate again. \
         `reeve tenant suspend {slug}` blocks its logins meanwhile"
    )))
}

/// Pins `operation` to the source group of the tenant's move, if that move is still following changes. The operation
/// then finishes on the source, even if the tenant switches meanwhile.
pub(crate) fn keep_on_source(state: &State, operation: &mut Operation) {
    let holder = state.holder(&operation.tenant);
    let following = holder.filter(|holder| holder.is_running(Goal::FollowChanges));
    let Some((from, _)) = following.and_then(super::groups) else {
        return;
    };
    for step in &mut operation.steps {
        if !matches!(step.executor, Executor::PrimaryOf(_)) {
            step.executor = Executor::PrimaryOf(from.clone());
        }
    }
}

/// Describes the other operation that the switch must wait for, if any. The switch waits only for operations requested
/// by a user. A scheduled operation is preempted instead.
pub(super) fn delays_switch(state: &State, operation: &Operation) -> Option<String> {
    let other = beside(state, &operation.tenant).find(|other| other.priority != Priority::Background)?;
    Some(format!("operation {}, which is using the tenant's database", other.id))
}

/// Applies the side effects that are due when a move's state has changed. Call this after storing an operation, with
/// the operation's previous value as `before`.
pub(crate) fn changed(state: &mut State, at: Stamp, before: &Operation) {
    let Some(after) = state.operations.get(&before.id).cloned() else {
        return;
    };
    if switch::is_holding(before) != switch::is_holding(&after) {
        // Clients must start or stop delaying new transactions. Bump the tenant's revision, so that watches and
        // caches see the change. This cannot fail: the move has locked the tenant, so the tenant exists.
        let _ = state.edit_tenant(&before.tenant, at, |_| Ok(()));
    }
    if before.is_running(Goal::FollowChanges) && !after.is_running(Goal::FollowChanges) {
        let scheduled = beside(state, &before.tenant)
            .filter(|other| other.priority == Priority::Background && other.status == Status::Running);
        let scheduled: Vec<OperationId> = scheduled.map(|other| other.id.clone()).collect();
        for other in scheduled {
            // This cannot fail: the operation exists, and every kind in `runs_beside` can always be undone.
            let _ = operation::preempt(state, at, &other, &before.id);
        }
    }
}

fn beside<'a>(state: &'a State, tenant: &'a TenantId) -> impl Iterator<Item = &'a Operation> {
    state.begun_operations().filter(move |other| other.tenant == *tenant && runs_beside(other.kind))
}
