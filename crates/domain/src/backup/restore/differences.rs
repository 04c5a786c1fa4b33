//! Differences between a loaded database and its source. A load fails if there are any, unless the request accepts
//! them.

pub use crate::machine::operation::Accept;
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::values::Name;

/// The error reason of an operation whose loaded database differs from its source.
pub const RESTORE_DIFFERS: &str = "RESTORE_DIFFERS";
/// The capability that an agent reports if it can detect and accept differences. To detect them, the agent records and
/// compares object definitions and row hashes.
pub const CAPABILITY: &str = "accept_differences";
/// The capability that an agent reports if it can accept differing definitions and still refuse differing rows.
pub const DEFINITIONS_CAPABILITY: &str = "accept_definition_differences";
/// The maximum number of differences that an operation records.
pub const KEPT_MAX: usize = 50;

/// Refuses a group with an older agent, which would ignore the request to accept differences.
pub(crate) fn check_supported(state: &State, group: &Name, accept: Accept) -> Result<(), Refusal> {
    if !accept.allows_definitions() {
        return Ok(());
    }
    let capability = if accept.allows_rows() { CAPABILITY } else { DEFINITIONS_CAPABILITY };
    match has(state, group, capability) {
        true => Ok(()),
        false => Err(Refusal::AgentTooOld {
            agent: state.group(group)?.primary.clone(),
            step: capability.to_owned(),
        }),
    }
}

fn has(state: &State, group: &Name, capability: &str) -> bool {
    let primary = state.groups.get(group).and_then(|group| group.primary_member());
    primary.is_some_and(|member| member.facts.steps.contains(capability))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_booleans_of_earlier_releases_keep_their_meaning() {
        for (accept, stored) in [
            (Accept::Nothing, rmp_serde::to_vec_named(&false)),
            (Accept::Everything, rmp_serde::to_vec_named(&true)),
            (Accept::Definitions, rmp_serde::to_vec_named("Definitions")),
            (Accept::OtherSettings, rmp_serde::to_vec_named("OtherSettings")),
        ] {
            let stored = stored.unwrap();
            assert_eq!(rmp_serde::to_vec_named(&accept).unwrap(), stored);
            assert_eq!(rmp_serde::from_slice::<Accept>(&stored).unwrap(), accept);
        }
    }
}
