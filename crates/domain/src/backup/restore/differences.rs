//! Differences between a loaded database and its source. A load fails if there are any, unless the request accepts
//! them.

use serde::{Deserialize, Serialize};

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

/// The differences that a request accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub enum Accept {
    #[default]
    Nothing,
    /// Differences in definitions, extensions and privileges. All rows and large objects must still arrive unchanged.
    Definitions,
    /// Everything that `Definitions` accepts, plus rows and large objects that differ or are missing.
    Everything,
}

impl Accept {
    /// If `rows` is true, differences in definitions are accepted too, whatever `definitions` is.
    pub fn new(definitions: bool, rows: bool) -> Accept {
        match (definitions, rows) {
            (_, true) => Accept::Everything,
            (true, false) => Accept::Definitions,
            (false, false) => Accept::Nothing,
        }
    }

    pub fn is_nothing(&self) -> bool {
        *self == Accept::Nothing
    }

    pub fn allows_definitions(self) -> bool {
        self != Accept::Nothing
    }

    pub fn allows_rows(self) -> bool {
        self == Accept::Everything
    }
}

/// The serialized form of [`Accept`]. Releases before 0.4 stored a boolean, where `true` meant `Accept::Everything`.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Stored {
    Everything(bool),
    Only(Part),
}

#[derive(Serialize, Deserialize)]
enum Part {
    Definitions,
}

impl From<Stored> for Accept {
    fn from(stored: Stored) -> Accept {
        match stored {
            Stored::Everything(is_accepted) => Accept::new(is_accepted, is_accepted),
            Stored::Only(Part::Definitions) => Accept::Definitions,
        }
    }
}

impl From<Accept> for Stored {
    fn from(accept: Accept) -> Stored {
        match accept {
            Accept::Nothing => Stored::Everything(false),
            Accept::Definitions => Stored::Only(Part::Definitions),
            Accept::Everything => Stored::Everything(true),
        }
    }
}

/// Whether the agent of a group's primary has [`CAPABILITY`].
pub fn is_supported(state: &State, group: &Name) -> bool {
    has(state, group, CAPABILITY)
}

/// Refuses a group with an older agent, which would ignore the request to accept differences.
pub(crate) fn check_supported(state: &State, group: &Name, accept: Accept) -> Result<(), Refusal> {
    let capability = match accept {
        Accept::Nothing => return Ok(()),
        Accept::Definitions => DEFINITIONS_CAPABILITY,
        Accept::Everything => CAPABILITY,
    };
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
        ] {
            let stored = stored.unwrap();
            assert_eq!(rmp_serde::to_vec_named(&accept).unwrap(), stored);
            assert_eq!(rmp_serde::from_slice::<Accept>(&stored).unwrap(), accept);
        }
    }
}
