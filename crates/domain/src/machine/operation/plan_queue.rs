//! Plans starting queued operations that are blocked only by operations on unreachable servers.

use crate::group::liveness::AgentLiveness;
use crate::ids::Stamp;
use crate::machine::operation::plan::Reason;
use crate::machine::operation::{Load, Operation, StartOperation, waits_for_tenant};
use crate::machine::state::State;
use crate::values::Name;

/// Most that are begun in one round.
const AT_ONCE_MAX: usize = 16;

/// What an operation waits for whose turn has not come; none: it is about to begin.
pub fn reason(state: &State, operation: &Operation) -> Option<Reason> {
    if waits_for_tenant(state, operation) {
        let holder = state.holder(&operation.tenant)?.id.clone();
        return Some(Reason::Tenant { holder });
    }
    Load::of(state, |_| true).full(state, operation).map(Reason::Room)
}

/// Whom the pilot is to begin. The state machine begins by itself what has room; it does not know who is silent, and a
/// region whose places are all held by servers that nobody hears would stand still. Ask only when agents have had the
/// time to be heard.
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
