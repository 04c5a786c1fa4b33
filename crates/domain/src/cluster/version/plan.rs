//! Decides when to raise the cluster version. Every node must have recently reported support for the higher version.

use std::collections::BTreeMap;
use std::fmt;

use crate::cluster::version::{RaiseVersion, Versions};
use crate::ids::NodeId;
use crate::machine::state::State;

/// What the leader should do about the cluster version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VersionDecision {
    /// No node supports a higher version.
    Current,
    /// At least one node supports a higher version, but other nodes prevent the cluster from using it.
    Wait(Reason),
    Raise(RaiseVersion),
}

/// Why the cluster version cannot be raised yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// These nodes have not reported their versions recently.
    Silent(Vec<NodeId>),
    /// These nodes support no higher version.
    Behind(Vec<NodeId>),
    /// The nodes have no version in common: one node needs at least `needed`, but another supports at most `known`.
    NoCommonVersion { needed: u32, known: u32 },
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |nodes: &[NodeId]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        match self {
            Reason::Silent(nodes) => write!(f, "nodes {} have not reported their versions", list(nodes)),
            Reason::Behind(nodes) => write!(f, "nodes {} are not upgraded", list(nodes)),
            Reason::NoCommonVersion { needed, known } => {
                write!(
                    f,
                    "one node supports cluster versions up to {known}, but another needs at least {needed}"
                )
            }
        }
    }
}

/// Decides whether to raise the version. `lately` holds the versions that each node has recently reported. Learners
/// must support the version too, because they apply committed entries just as voters do.
pub fn plan(state: &State, lately: &BTreeMap<NodeId, Versions>) -> VersionDecision {
    let is = state.cluster.version;
    let known: BTreeMap<NodeId, Versions> =
        state.nodes.keys().filter_map(|id| Some((*id, *lately.get(id)?))).collect();
    let Some(newest) = known.values().map(|known| known.max).max().filter(|newest| *newest > is) else {
        return VersionDecision::Current;
    };
    let silent: Vec<NodeId> = state.nodes.keys().filter(|id| !known.contains_key(id)).copied().collect();
    if !silent.is_empty() {
        return VersionDecision::Wait(Reason::Silent(silent));
    }

    let to = known.values().map(|known| known.max).min().unwrap_or(newest);
    if to <= is {
        let behind = known.iter().filter(|(_, known)| known.max <= is);
        return VersionDecision::Wait(Reason::Behind(behind.map(|(id, _)| *id).collect()));
    }
    let needed = known.values().map(|known| known.min).max().unwrap_or(to);
    if needed > to {
        return VersionDecision::Wait(Reason::NoCommonVersion { needed, known: to });
    }
    VersionDecision::Raise(RaiseVersion { to, known })
}
