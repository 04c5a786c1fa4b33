//! Rebuilds the standbys that backups of release 0.4 or earlier may have damaged. Such a standby is a *suspect*.
//!
//! Those releases shared a snapshot on the standby that took a backup, which could hide committed rows there. See
//! [`can_share_standby_snapshot`](crate::group::updates::bugs::can_share_standby_snapshot). No check finds that damage,
//! and nothing records which PostgreSQL release a standby ran at the time. So every standby of a group with tenants
//! becomes a suspect when the cluster version reaches 13.
//!
//! A suspect serves no reads and takes no backups, and only a forced failover promotes it. It is trusted again once it
//! has cloned the primary.

use std::fmt;

use super::plan::is_current;
use super::{Durability, Observation, Phase, Replication, Role, Transition};
use crate::group::Group;
use crate::group::integrity::guard;
use crate::group::usage::Reports;
use crate::group::usage::disk::Purpose;
use crate::ids::Stamp;
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::text::bytes_from_mib;
use crate::values::Name;

/// Describes a suspect in messages, after its name.
pub const MAY_BE_DAMAGED: &str = "may have been damaged by a backup of release 0.4 or earlier";

/// Makes a suspect of each standby whose group has tenants.
pub(crate) fn mark_all(state: &mut State) {
    let revision = state.revision.next();
    for (name, mut replication) in state.replication.clone() {
        let group = state.groups.get(&name).filter(|_| state.databases_in(&name) > 0);
        let Some(mut group) = group.filter(|group| group.members.len() > 1).cloned() else {
            continue;
        };
        replication.suspects = group.standbys().map(|member| (member.name.clone(), revision)).collect();
        replication.readable.clear();
        group.modified = revision;
        state.groups.insert(name.clone(), group);
        state.replication.insert(name, replication);
    }
}

impl Replication {
    pub fn is_suspect(&self, name: &Name) -> bool {
        self.suspects.contains_key(name)
    }

    /// Whether a standby may be promoted without accepting a loss of data.
    pub(super) fn may_promote(&self, group: &Group, name: &Name) -> bool {
        group.is_promotable(name) && !self.is_suspect(name)
    }

    /// The named target if it is a suspect. Without a target, a suspect if all the standbys that could be chosen are
    /// suspects.
    pub(super) fn suspect_candidate<'a>(&self, group: &'a Group, target: Option<&Name>) -> Option<&'a Name> {
        let could_be_chosen = |name: &&Name| match target {
            Some(target) => target == *name,
            None => group.is_promotable(name) && self.share_region(name, &group.primary),
        };
        let candidates: Vec<&Name> =
            group.standbys().map(|member| &member.name).filter(could_be_chosen).collect();
        candidates.first().copied().filter(|_| candidates.iter().all(|name| self.is_suspect(name)))
    }

    /// Refuses a switchover that would promote a suspect.
    pub(super) fn check_not_suspect(&self, group: &Group, target: Option<&Name>) -> Result<(), Refusal> {
        match self.suspect_candidate(group, target) {
            Some(name) => {
                let why = format!(
                    "{name} {MAY_BE_DAMAGED}, and is not rebuilt yet; see `reeve group get {}`",
                    group.name
                );
                Err(Refusal::field("to", why))
            }
            None => Ok(()),
        }
    }

    /// Whether a suspect was told to clone the primary, by the registry or by an operator.
    fn is_rebuild_ordered(&self, name: &Name) -> bool {
        self.suspects.get(name).is_some_and(|since| self.reinit.get(name) > Some(since))
    }
}

/// Why a suspect is not trusted yet, and needs no transition now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    Rebuilding,
    NotStreaming,
    Paused,
    /// Another suspect is being rebuilt.
    After(Name),
    PrimaryDamaged,
    LastOfStrictGroup,
    SpaceUnknown,
    /// The clone needs this many more free bytes.
    LacksSpace(u64),
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Wait::Rebuilding => write!(f, "is being rebuilt"),
            Wait::NotStreaming => write!(f, "will be rebuilt once it streams from a primary"),
            Wait::Paused => write!(f, "will be rebuilt after `reeve group resume`"),
            Wait::After(other) => write!(f, "will be rebuilt after {other}"),
            Wait::PrimaryDamaged => write!(f, "will be rebuilt once the primary's damage is repaired"),
            Wait::LastOfStrictGroup => write!(
                f,
                "rebuilding it would stop the group's writes; add a standby, or set the durability to available"
            ),
            Wait::SpaceUnknown => write!(f, "will be rebuilt once its free disk space is known"),
            Wait::LacksSpace(bytes) => {
                write!(f, "will be rebuilt once its disk has {} more free space", bytes_from_mib(*bytes))
            }
        }
    }
}

/// What the leader knows when it plans the rebuilds of one group.
pub struct Rebuilds<'a> {
    pub state: &'a State,
    pub group: &'a Group,
    pub seen: &'a Observation,
    pub usage: &'a Reports,
    pub now: Stamp,
}

impl Rebuilds<'_> {
    /// The group's next transition, if one is due.
    pub fn next(&self) -> Option<Transition> {
        let suspects = self.state.replication.get(&self.group.name)?.suspects.keys();
        let due = suspects.filter_map(|name| self.plan(name).ok());
        // Trust a rebuilt standby first, so that the group can fail over during the next rebuild.
        due.min_by_key(|transition| !matches!(transition, Transition::Trust(_)))
    }

    /// The next step for one suspect.
    pub fn plan(&self, name: &Name) -> Result<Transition, Wait> {
        let (group, replication) = (self.group, self.state.replication_of(self.group));
        let is_streaming = |name: &Name| self.is_streaming(&replication, name);
        if replication.is_rebuild_ordered(name) {
            let begun = self.seen.reports.get(name).map(|report| &report.reinit_revision);
            return match begun >= replication.reinit.get(name) && is_streaming(name) {
                true => Ok(Transition::Trust(name.clone())),
                false => Err(Wait::Rebuilding),
            };
        }
        if replication.is_paused(self.now) {
            return Err(Wait::Paused);
        }
        if !is_streaming(name) || replication.is_restored() {
            return Err(Wait::NotStreaming);
        }
        let others = || group.standbys().map(|member| &member.name).filter(|other| *other != name);
        // Do not wait for a member whose agent is down.
        let is_busy =
            |other: &&Name| replication.is_rebuild_ordered(other) && self.seen.reports.contains_key(*other);
        if let Some(other) = others().find(is_busy) {
            return Err(Wait::After(other.clone()));
        }
        if guard::must_keep_data(self.state, group, name) {
            return Err(Wait::PrimaryDamaged);
        }
        let is_local = |name: &Name| replication.share_region(name, &group.primary);
        if replication.durability_for(&group.primary) == Durability::Strict
            && is_local(name)
            && !others().any(|other| is_local(other) && is_streaming(other))
        {
            return Err(Wait::LastOfStrictGroup);
        }
        match self.missing_bytes(name).ok_or(Wait::SpaceUnknown)? {
            0 => Ok(Transition::Rebuild(name.clone())),
            bytes => Err(Wait::LacksSpace(bytes)),
        }
    }

    /// Whether a standby keeps up with a primary that is not about to change.
    fn is_streaming(&self, replication: &Replication, name: &Name) -> bool {
        let report = |name: &Name, role| {
            self.seen.reports.get(name).filter(|it| it.role == role && it.epoch == replication.epoch)
        };
        let status = report(&self.group.primary, Role::Primary).and_then(|it| it.standbys.get(name));
        replication.phase == Phase::Steady
            && report(name, Role::Standby).is_some()
            && status.is_some_and(is_current)
    }

    /// How much space a standby lacks for a second copy of the data. A clone that fills the disk would leave the
    /// standby stopped.
    fn missing_bytes(&self, name: &Name) -> Option<u64> {
        let mut disks = self.usage.of(name, self.now)?.disks.iter();
        let disk = disks.find(|disk| disk.purpose == Purpose::Data && disk.size_bytes > 0)?;
        // The data is no larger than all that is on the disk. The databases' sizes are closer, once all are measured.
        let used = disk.size_bytes.saturating_sub(disk.free_bytes);
        let measured = self.usage.with_load(&self.group.primary, self.now).and_then(|primary| {
            let mut tenants = self.state.placed.get(&self.group.name)?.iter();
            tenants.try_fold(0u64, |sum, id| Some(sum.saturating_add(primary.databases.get(id)?.size_bytes?)))
        });
        let needed = measured.map_or(used, |bytes| bytes.min(used)).saturating_add(disk.critical_bytes());
        Some(needed.saturating_sub(disk.free_bytes))
    }
}
