//! Keeps the nodes' reports that the key provider (a file, Vault or KMS) can no longer decrypt the key ring.

use crate::ids::NodeId;
use crate::machine::refusal::Refusal;
use crate::machine::state::State;

/// Each node that failed its last check, and why.
pub fn failures(state: &State) -> Vec<String> {
    let current = state.key_failures.iter().filter(|(id, _)| state.nodes.contains_key(*id));
    current.map(|(id, why)| format!("node {id} cannot open the key ring: {why}")).collect()
}

/// Records a node's error, or clears it if `error` is empty. Returns whether anything changed.
pub(super) fn report(state: &mut State, node: NodeId, error: String) -> Result<bool, Refusal> {
    if !state.nodes.contains_key(&node) {
        return Err(Refusal::NodeNotFound(node.0));
    }
    let before = state.key_failures.clone();
    let others = before.clone().into_iter().filter(|(id, _)| *id != node && state.nodes.contains_key(id));
    state.key_failures = others.chain((!error.is_empty()).then_some((node, error))).collect();
    Ok(state.key_failures != before)
}
