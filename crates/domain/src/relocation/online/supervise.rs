//! Limits how long an online move pauses writes, retries `follow_changes` during outages, and finds stalled moves.

use std::collections::BTreeMap;

use super::{Phase, switch};
use crate::group::liveness::AgentLiveness;
use crate::ids::{Stamp, TenantId};
use crate::machine::operation::{Goal, Operation};
use crate::machine::state::State;
use crate::values::Name;

/// During a "hold", clients delay new transactions. The hold expires if the agent does not renew it within this time.
pub const HOLD_MS: u64 = 10_000;
/// A move fails when `finish_copy` shows no progress for this long.
pub const FINISH_MS: u64 = 15_000;
/// How many attempts at `follow_changes` may fail quickly in a row. Together, these attempts take about two minutes.
const FOLLOW_ATTEMPTS_MAX: u32 = 20;
/// If an attempt ran for this long before it failed, the count of failures is reset.
const WORKED_MS: u64 = 60_000;
/// The number of attempts at which the backoff reaches its maximum.
const SLOWEST_TRIES: u32 = 6;

/// Whether a move's pause must end: its hold was not renewed, or its target makes no progress.
pub(crate) fn is_overdue(state: &State, operation: &Operation, liveness: &AgentLiveness, now: Stamp) -> bool {
    // While the agent reports progress on `finish_copy`, the registry leaves it to the agent to enforce `FINISH_MS`.
    let is_at_work = || {
        let group = operation.group(state);
        liveness.progress_of(operation).is_some()
            && group.is_ok_and(|group| {
                state.is_steady(&group.name) && liveness.has_recent_heartbeat(&group.primary, now)
            })
    };
    is_hold_overdue(operation, now) || (is_finish_late(operation, now) && !is_at_work())
}

fn is_hold_overdue(operation: &Operation, now: Stamp) -> bool {
    let renewed = switch::hold_of(operation).and_then(|hold| hold.renewed);
    renewed.is_some_and(|renewed| now.millis_since(renewed) >= HOLD_MS)
}

/// Whether `finish_copy` has timed out, so that it gets no further attempt.
pub(crate) fn is_finish_late(operation: &Operation, now: Stamp) -> bool {
    switch::finishing(operation).is_some_and(|closed| now.millis_since(closed.at) >= FINISH_MS)
}

/// Ends the hold if the agent has not renewed it in time, and returns true in that case. The attempt at
/// `follow_changes` stays open, because the agent may still be running and only cut off from the registry.
pub(crate) fn expire_hold(operation: &mut Operation, at: Stamp) -> bool {
    let is_overdue = is_hold_overdue(operation, at);
    let hold = super::of_mut(operation).and_then(|online| online.hold.as_mut());
    if let Some(hold) = hold.filter(|_| is_overdue) {
        hold.renewed = None;
    }
    is_overdue
}

/// Counts a failed attempt. Returns the step's attempt limit, or `None` if the usual limit applies. Failures of
/// `follow_changes` do not count while the target is down. If the target stays down, the move ends when its
/// replication slot reaches the limit on retained WAL.
pub(crate) fn count_attempt(state: &State, at: Stamp, operation: &mut Operation) -> Option<u32> {
    if is_finish_late(operation, at) {
        return Some(0);
    }
    if !operation.is_running(Goal::FollowChanges) {
        return None;
    }
    let (_, to) = super::groups(operation)?;
    let is_outage = !switch::is_up(state, to) && state.group(to).is_ok_and(|group| !group.fenced);
    let step = operation.steps.get_mut(operation.cursor)?;
    if step.started.is_some_and(|started| at.millis_since(started) >= WORKED_MS) {
        step.first_attempt = step.attempt;
    } else if is_outage {
        let slowest = (step.attempt + 1).saturating_sub(SLOWEST_TRIES);
        step.first_attempt = step.first_attempt.max(slowest);
    }
    Some(FOLLOW_ATTEMPTS_MAX)
}

/// The moves that are currently making no progress towards their switch, by source group. Each entry has the
/// move's tenant and a description of the problem.
pub(crate) fn stalled<'a>(
    state: &'a State,
    liveness: &AgentLiveness,
    now: Stamp,
) -> BTreeMap<&'a Name, Vec<(&'a TenantId, String)>> {
    let mut found: BTreeMap<&Name, Vec<_>> = BTreeMap::new();
    for operation in state.begun_operations() {
        let Some((from, _)) = super::groups(operation).filter(|_| super::is_following(operation)) else {
            continue;
        };
        let is_live = state.group(from).is_ok_and(|group| liveness.has_recent_heartbeat(&group.primary, now));
        let progress = liveness.progress_of(operation).filter(|_| is_live);
        let may_switch = switch::waits_for_operator(state, operation, now).is_none();
        let what = match progress.and_then(|progress| progress.moving.as_deref()) {
            None => "does not apply changes",
            Some(p) if may_switch && (p.switch_attempts > 0 || p.phase == Some(Phase::Ready)) => {
                "cannot switch"
            }
            Some(p) if p.phase == Some(Phase::CatchingUp) && p.remaining_ms.is_none() => "does not catch up",
            Some(_) => continue,
        };
        let detail = format!("{} of {} {what}", operation.id, operation.tenant);
        found.entry(from).or_default().push((&operation.tenant, detail));
    }
    found
}
