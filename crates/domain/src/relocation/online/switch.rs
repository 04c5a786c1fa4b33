//! Decides when a tenant may switch to the copy of its database, and manages the "hold" while its writes are paused.
//!
//! During a hold, clients delay new transactions. The hold only spares clients from errors. Writes are prevented by
//! the source's agent, which "closes" the source database so that it refuses them.

use serde::{Deserialize, Serialize};

use super::SwitchMode;
use crate::group::MemberStatus;
use crate::ids::{Epoch, OperationId, Stamp, TenantId};
use crate::machine::operation::task::Next;
use crate::machine::operation::{self, Direction, Goal, Operation, Status, StepAssignee, StepState};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::relocation::online::other_operations;
use crate::values::Name;

/// The failure code of a move whose copy may lack changes. This happens, for example, if the source group changes its
/// primary after the source database was closed.
pub const MOVE_GAP: &str = "MOVE_GAP";
/// The failure code of a move whose target did not take over during the pause.
pub const SWITCH_FAILED: &str = "SWITCH_FAILED";
/// The capability of an agent that repeats the comparison on request, and reports its result.
pub const COMPARE_CAPABILITY: &str = "repeat_comparison";
/// How often a hold's renewal is written to the Raft log. From the log, even a new leader can see whether the agent
/// has stopped renewing the hold.
const RENEW_MS: u64 = 3_000;

/// Records that an attempt at `follow_changes` has asked clients to delay new transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hold {
    pub attempt: u32,
    pub since: Stamp,
    /// When the agent last renewed the hold. `None` if the hold has expired, so that clients no longer delay
    /// transactions.
    pub renewed: Option<Stamp>,
    /// The target's epoch at `since`. The switch fails if that epoch changes, because a newly promoted standby may
    /// have a stale copy. Even a stale copy may be marked as complete, by an earlier attempt at the switch.
    pub target_epoch: Epoch,
}

/// Records that `follow_changes` is done and that the source refuses writes. `at` and `source_epoch` are taken when
/// that step completes. `target_epoch` is taken at the start of the pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Closed {
    pub at: Stamp,
    pub source_epoch: Epoch,
    pub target_epoch: Epoch,
}

/// Lets a tenant's move or import switch as soon as its copy is current.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    pub tenant: TenantId,
    /// Terminate any open transactions that block the switch. Otherwise, they make the attempt to switch fail.
    pub force: bool,
    /// Compare the copy with its source again, instead of requesting the switch.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compare_only: bool,
}

/// The command with which an agent starts, renews or ends a hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetHold {
    pub agent: Name,
    pub operation: OperationId,
    pub step: u32,
    pub attempt: u32,
    pub epoch: Epoch,
    pub hold: bool,
}

pub(crate) fn request(state: &mut State, at: Stamp, order: &Request) -> Result<Change, Refusal> {
    let tenant = state.tenant(&order.tenant)?;
    let can_switch = |o: &&Operation| {
        let is_ahead = |step: &operation::Step| matches!(step.state, StepState::Waiting | StepState::Open);
        matches!(o.status, Status::Queued | Status::Running) && o.step(Goal::FinishCopy).is_some_and(is_ahead)
    };
    let Some(mut operation) = state.holder(&tenant.id).filter(can_switch).cloned() else {
        return Err(tenant.wrong_state(
            "no online move or import is waiting to switch it; `reeve op ls` lists its operations",
        ));
    };
    if order.compare_only {
        check_comparison(state, at, &operation, order)?;
    }
    match super::of_mut(&mut operation) {
        Some(online) if order.compare_only => {
            online.comparisons_requested = Some(online.comparisons_requested.unwrap_or(0).saturating_add(1));
        }
        Some(online) => (online.is_switch_requested, online.is_switch_forced) = (true, order.force),
        None => {}
    }
    Ok(operation::store(state, at, operation))
}

/// Refuses a comparison that might not run before the switch.
fn check_comparison(state: &State, at: Stamp, operation: &Operation, order: &Request) -> Result<(), Refusal> {
    if order.force {
        return Err(Refusal::field("force", "cannot be used with compare_only"));
    }
    let tenant = state.tenant(&order.tenant)?;
    if is_holding(operation) || waits_for_operator(state, operation, at).is_none() {
        return Err(
            tenant.wrong_state("its switch may begin at any moment, so it is too late to compare again")
        );
    }
    match state.group(&tenant.placement.group)?.primary_member() {
        Some(member) if !member.facts.steps.contains(COMPARE_CAPABILITY) => {
            Err(member.refusal_for(state, COMPARE_CAPABILITY))
        }
        _ => Ok(()),
    }
}

/// Returns the operation that is named in `command`. Refuses unless `command` is for that operation's current attempt
/// at `follow_changes`.
pub fn followed<'a>(state: &'a State, command: &SetHold) -> Result<&'a Operation, Refusal> {
    let is_open = |operation: &&Operation| {
        let Some((step, Direction::Forward)) = operation.open_step() else {
            return false;
        };
        step.goal == Goal::FollowChanges
            && step.addressee == StepAssignee::Agent(command.agent.clone())
            && (operation.cursor, step.attempt) == (command.step as usize, command.attempt)
            && operation.group(state).is_ok_and(|group| group.epoch == command.epoch)
    };
    let known = state.operations.get(&command.operation).map(|known| &**known);
    known.filter(is_open).ok_or_else(|| {
        Refusal::Fenced(format!(
            "attempt {} at follow_changes of operation {} is not open for this agent",
            command.attempt, command.operation
        ))
    })
}

/// Whether [`SetHold`] would change something. If not, the command need not be proposed.
pub fn changes_hold(state: &State, operation: &Operation, hold: bool, now: Stamp) -> bool {
    let known = hold_of(operation);
    match (hold, known.and_then(|known| known.renewed)) {
        (false, _) => known.is_some(),
        (true, Some(renewed)) => now.millis_since(renewed) >= RENEW_MS,
        (true, None) => waits_for(state, operation, now).is_none(),
    }
}

pub(crate) fn set_hold(state: &mut State, at: Stamp, command: &SetHold) -> Result<Change, Refusal> {
    let mut operation = followed(state, command)?.clone();
    if !changes_hold(state, &operation, command.hold, at) {
        return Ok(Change::none());
    }
    let target = super::groups(&operation).and_then(|(_, to)| state.groups.get(to));
    let first = Hold {
        attempt: command.attempt,
        since: at,
        renewed: None,
        target_epoch: target.map(|group| group.epoch).unwrap_or_default(),
    };
    let hold = Hold { renewed: Some(at), ..hold_of(&operation).unwrap_or(first) };
    if let Some(online) = super::of_mut(&mut operation) {
        online.hold = command.hold.then_some(hold);
    }
    Ok(operation::store(state, at, operation))
}

/// The hold of the open attempt at `follow_changes`. An earlier attempt's hold ended with that attempt.
pub(crate) fn hold_of(operation: &Operation) -> Option<Hold> {
    let hold = super::of(operation)?.hold?;
    let (step, _) = operation.open_step()?;
    (operation.is_running(Goal::FollowChanges) && step.attempt == hold.attempt).then_some(hold)
}

/// Returns the `Closed` record while a move's source is closed and its target is finishing the copy.
pub(crate) fn finishing(operation: &Operation) -> Option<Closed> {
    let closed = super::of(operation)?.closed;
    closed.filter(|_| operation.is_running(Goal::FinishCopy))
}

/// Whether this operation is making clients delay its tenant's new transactions.
pub fn is_holding(operation: &Operation) -> bool {
    finishing(operation).is_some() || hold_of(operation).is_some_and(|hold| hold.renewed.is_some())
}

/// Whether clients are delaying a tenant's new transactions.
pub fn is_held(state: &State, tenant: &TenantId) -> bool {
    state.holder(tenant).is_some_and(is_holding)
}

/// Describes what the switch is waiting for. `None` if the switch may begin now, or has already begun.
pub fn waits_for(state: &State, operation: &Operation, now: Stamp) -> Option<String> {
    if is_holding(operation) {
        return None;
    }
    let unready = super::groups(operation).and_then(|(from, to)| {
        let is_fenced = |name: &&Name| state.groups.get(*name).is_none_or(|group| group.fenced);
        let fenced = [from, to].into_iter().find(is_fenced);
        let fenced = fenced.map(|group| format!("group {group}, which is fenced"));
        fenced.or_else(|| (!is_up(state, to)).then(|| format!("the primary of group {to}")))
    });
    waits_for_operator(state, operation, now)
        .or(unready)
        .or_else(|| other_operations::delays_switch(state, operation))
}

/// Describes what the switch must wait for under its switch mode: an operator's command, or the maintenance window of
/// the tenant's current group.
pub(super) fn waits_for_operator(state: &State, operation: &Operation, now: Stamp) -> Option<String> {
    let online = super::of(operation).filter(|online| !online.is_switch_requested)?;
    match online.options.switch_mode {
        SwitchMode::Now => None,
        SwitchMode::Manual => Some(format!("`reeve tenant switch {}`", operation.slug)),
        SwitchMode::Automatic => {
            let group = &state.tenants.get(&operation.tenant)?.placement.group;
            let window = state.group_configs.get(group)?.maintenance.window?;
            (!window.contains(now)).then(|| {
                format!(
                    "the maintenance window of group {group} ({window}), or `reeve tenant switch {}`",
                    operation.slug
                )
            })
        }
    }
}

/// Whether a group has a running primary, and the primary's agent is not marked as silent.
pub(crate) fn is_up(state: &State, name: &Name) -> bool {
    let primary = state.groups.get(name).and_then(|group| group.primary_member());
    state.is_steady(name)
        && primary
            .is_some_and(|member| member.status == MemberStatus::Ready && !state.is_silent(&member.name))
}

/// The last check before the switch: neither group may have changed its primary. On the source, a new primary may
/// still accept writes. On the target, a new primary may lack the last changes.
pub(crate) fn confirm(state: &State, closed: Closed, from: &Name, to: &Name) -> Next {
    let is_same = state.group(from).is_ok_and(|group| group.epoch == closed.source_epoch);
    if !is_same || !state.has_primary(from) {
        return Next::Fail {
            code: MOVE_GAP,
            error: format!(
                "group {from} changed its primary or was fenced during the switch; move the tenant again"
            ),
        };
    }
    match state.group(to).is_ok_and(|group| group.epoch == closed.target_epoch && !group.fenced) {
        true => Next::Advance,
        false => Next::Fail {
            code: SWITCH_FAILED,
            error: format!(
                "group {to} changed its primary or was fenced during the switch; move the tenant again"
            ),
        },
    }
}
