//! Finds the queued operations that are blocked only by operations on unreachable servers. The leader starts these
//! queued operations anyway.

use crate::group::liveness::AgentLiveness;
use crate::ids::Stamp;
use crate::machine::operation::plan::Reason;
use crate::machine::operation::{Load, Operation, StartOperation, waits_for_tenant};
use crate::machine::state::State;
use crate::values::Name;

/// The maximum number of operations that one call to `plan` starts.
const AT_ONCE_MAX: usize = 16;

/// The reason why a queued operation waits, or `None` if it is about to start.
pub fn reason(state: &State, operation: &Operation) -> Option<Reason> {
    if waits_for_tenant(state, operation) {
        let holder = state.holder(&operation.tenant)?.id.clone();
        return Some(Reason::Tenant { holder });
    }
    Load::of(state, |_| true).full(state, operation).map(Reason::LimitReached)
}

/// The queued operations that the leader should start.
///
/// Normally the state machine starts an operation itself, as soon as the operation's server and region are below their
/// concurrency limits. But the state machine does not see heartbeats, so it cannot tell which operations are stuck on
/// unreachable servers. Stuck operations could use up a region's limit and block the whole region. This function does
/// not count them towards the region's limit.
///
/// Call this function only after agents have had time to send the leader a heartbeat.
pub fn plan(state: &State, liveness: &AgentLiveness, now: Stamp) -> Vec<StartOperation> {
    if state.queued.is_empty() {
        return Vec::new();
    }
    let hears = |server: &Name| liveness.has_recent_heartbeat(server, now);
    let mut load = Load::of(state, hears);
    let mut begin = Vec::new();
    for operation in state.queued_operations() {
        let may_begin = !waits_for_tenant(state, operation)
            && operation.group(state).is_ok_and(|group| liveness.has_live_primary(state, group, now))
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
