//! Differences between a loaded database and its source. They fail the load, unless the request accepts them.

use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::values::Name;

/// The error reason of an operation whose loaded database differs from its source.
pub const RESTORE_DIFFERS: &str = "RESTORE_DIFFERS";
/// The capability that an agent reports if it can detect and accept differences. To detect them, the agent records and
/// compares object definitions and row hashes.
pub const CAPABILITY: &str = "accept_differences";
/// How many differences an operation keeps.
pub const KEPT_MAX: usize = 50;

/// Whether the agent of a group's primary has the capability.
pub fn is_supported(state: &State, group: &Name) -> bool {
    let primary = state.groups.get(group).and_then(|group| group.primary_member());
    primary.is_some_and(|member| member.facts.steps.contains(CAPABILITY))
}

/// Refuses a group with an older agent, which would ignore the request to accept differences.
pub(crate) fn check_supported(state: &State, group: &Name) -> Result<(), Refusal> {
    match is_supported(state, group) {
        true => Ok(()),
        false => Err(Refusal::AgentTooOld {
            agent: state.group(group)?.primary.clone(),
            step: CAPABILITY.to_owned(),
        }),
    }
}
