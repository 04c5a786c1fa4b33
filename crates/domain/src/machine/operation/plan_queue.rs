//! Finds the queued operations that only operations on unreachable servers block, so that the leader can start them.

use crate::group::liveness::AgentLiveness;
use crate::ids::Stamp;
use crate::machine::operation::plan::Reason;
use crate::machine::operation::{Load, Operation, StartOperation, waits_for_tenant};
use crate::machine::state::State;
use crate::values::Name;

/// The most operations that are started in one round.
const AT_ONCE_MAX: usize = 16;

/// What a queued operation waits for. `None` if it is about to start.
pub fn reason(state: &State, operation: &Operation) -> Option<Reason> {
    if waits_for_tenant(state, operation) {
        let holder = state.holder(&operation.tenant)?.id.clone();
        return Some(Reason::Tenant { holder });
    }
    Load::of(state, |_| true).full(state, operation).map(Reason::Room)
}

/// The queued operations that the leader should start. Normally the state machine starts an operation itself when there
/// is capacity. It does not see heartbeats, though, so operations on unreachable servers could use up a region's limit
/// and stall the region. This function does not count those operations.
///
/// Call it only after agents have had time to send the leader a heartbeat.
pub fn plan(state: &State, liveness: &AgentLiveness, now: Stamp) -> Vec<StartOperation> {
    if state.queued.is_empty() {
        return Vec::new();
    }
    let hears = |server: &Name| liveness.hears(server, now);
    let mut load = Load::of(state, hears);
    let mut begin = Vec::new();
    for operation in state.queued_operations() {
        let may_begin = !waits_for_tenant(state, operation)
            && operation.group(state).is_ok_and(|group| liveness.hears_primary(state, group, now))
            && load.full(state, operation).is_none();
        if may_begin {
            load.add(state, operation, hears);
            begin.push(StartOperation { operation: operation.id.clone() });
        }
        if begin.len() == AT_ONCE_MAX {
            break;
        }
    }
    begin
}
