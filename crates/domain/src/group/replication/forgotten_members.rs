//! Tracks "forgotten" members. These members joined after the registry's backup was made, so the restored registry
//! does not know them.
//!
//! The registry learns the forgotten members' names from the reports of known members. It then waits for the forgotten
//! members, as it does for any absent member. The wait ends when they join again, when a running primary confirms its
//! quorum, or when an operator accepts the loss of their commits.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Observation, Replication, Role};
use crate::group::Group;
use crate::ids::Revision;
use crate::machine::state::State;
use crate::values::Name;

/// The forgotten members of one group. The sets are filled only after a restore, and are cleared when a primary
/// confirms its quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Forgotten {
    awaited: BTreeSet<Name>,
    /// Members that were removed since the restore. Other members' reports may still name them.
    removed: BTreeSet<Name>,
}

impl Forgotten {
    pub(super) fn is_empty(&self) -> bool {
        self.awaited.is_empty() && self.removed.is_empty()
    }
}

impl Replication {
    /// The members that the group waits for, and that have not joined again.
    pub fn forgotten_members(&self) -> impl Iterator<Item = &Name> {
        let awaited = self.forgotten.awaited.iter();
        awaited.filter(|name| !self.regions.contains_key(*name))
    }

    pub(super) fn is_forgotten(&self, member: &Name) -> bool {
        self.forgotten_members().any(|name| name == member)
    }

    pub(super) fn await_members(&mut self, names: BTreeSet<Name>, revision: Revision) {
        // The restore normally marks a group's quorum as unknown. It skips a group that had no standby before the
        // backup, because that group has no replication state. Mark such a group's quorum here.
        if !self.is_restored() {
            self.forget_quorum(revision);
        }
        self.forgotten.awaited.extend(names);
    }

    pub(super) fn stop_awaiting(&mut self, member: &Name) {
        if self.is_restored() {
            self.forgotten.awaited.remove(member);
            self.forgotten.removed.insert(member.clone());
        }
    }
}

/// Returns the newly discovered forgotten members: their names appear in reports, but the registry does not know them.
/// The group must wait for these members. Empty while a primary runs, because a running primary has every commit.
pub fn members_to_await(state: &State, group: &Group, seen: &Observation) -> BTreeSet<Name> {
    let is_restored = match state.replication.get(&group.name) {
        Some(replication) => replication.is_restored(),
        None => !state.revision_bumps.is_empty() && !state.is_external(&group.name),
    };
    if !is_restored {
        return BTreeSet::new();
    }
    let replication = state.replication_of(group);
    let leader = replication.leader(group).and_then(|name| seen.reports.get(name));
    if leader.is_some_and(|report| report.role == Role::Primary) {
        return BTreeSet::new();
    }
    let Forgotten { awaited, removed } = &replication.forgotten;
    let named = seen.reports.values().flat_map(|report| &report.peers);
    named
        .filter(|name| !group.has_member(name) && !awaited.contains(*name) && !removed.contains(*name))
        .cloned()
        .collect()
}
