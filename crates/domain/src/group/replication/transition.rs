//! Applies the planner's decisions to State.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::suspect::MAY_BE_DAMAGED;
use super::{
    AUTOMATIC, Cause, Election, Forgotten, HISTORY_MAX, Lsn, Phase, Promotion, Quorum, Replication, Requester,
};
use crate::group::Group;
use crate::group::external::handover;
use crate::ids::{Epoch, Revision, Stamp};
use crate::machine::frozen_text::HAS_NO_STANDBY;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::values::Name;

const UPDATE_REASON: &str = "PostgreSQL was updated";

/// One change to a group's replication state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Transition {
    /// Begins an election in a new epoch.
    Elect(Election),
    Promote {
        candidate: Name,
        position: Lsn,
        quorum: Quorum,
    },
    /// Makes the candidate the group's primary.
    Open {
        timeline: u32,
    },
    CancelSwitchover,
    ChangeQuorum(Quorum),
    /// Records that the primary uses only the wanted quorum, and drops the older quorums.
    ConfirmQuorum,
    SetReadable(BTreeSet<Name>),
    /// After a restore of the registry, accepts a primary that was promoted later than the registry's backup.
    Adopt {
        primary: Name,
        epoch: Epoch,
    },
    /// Marks this epoch as abandoned, because a forced failover is about to promote a member that never followed the
    /// epoch's timeline.
    AbandonEpoch(Epoch),
    /// After a restore of the registry, these members must be cloned again before they follow the next primary.
    Distrust(BTreeSet<Name>),
    /// After a restore of the registry, the group waits for these members, which joined after the registry's backup.
    AwaitMembers(BTreeSet<Name>),
    /// Begins a switchover, because an update replaced the primary's PostgreSQL binaries.
    SwitchOverForUpdate {
        target: Name,
    },
    /// Records that the primary's lease lasts at most `length_ms`.
    ConfirmLease {
        length_ms: u64,
    },
    /// Makes a spare agent the acting agent of an external group.
    HandOver {
        to: Name,
        cause: Cause,
    },
    /// Tells a [suspect](super::suspect) to clone the primary.
    Rebuild(Name),
    /// Records that a suspect has cloned the primary.
    Trust(Name),
}

/// The command that commits a transition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Advance {
    pub group: Name,
    /// The group's `modified` revision at the time the transition was planned. Any change to the replication state
    /// raises `modified`.
    pub planned_at: Revision,
    pub transition: Transition,
    /// See [`lost_by_stop`](super::unlogged::lost_by_stop).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unlogged_loss: Option<String>,
}

impl Transition {
    /// The transition's action and detail for the audit log.
    pub fn summary(&self) -> (&'static str, String) {
        let list = |names: &BTreeSet<Name>| names.iter().map(Name::as_str).collect::<Vec<_>>().join(" ");
        match self {
            Transition::Elect(election) => ("group.elect", format!("{:?}", election.cause)),
            Transition::Promote { candidate, position, .. } => {
                ("group.promote", format!("{candidate} at {position}"))
            }
            Transition::Open { timeline } => ("group.open", format!("timeline {timeline}")),
            Transition::CancelSwitchover => {
                ("group.cancel_switchover", "the target does not stream".to_owned())
            }
            Transition::ChangeQuorum(quorum) => ("group.change_quorum", list(&quorum.standbys)),
            Transition::AbandonEpoch(epoch) => ("group.abandon_epoch", epoch.to_string()),
            Transition::Distrust(names) => ("group.distrust_members", list(names)),
            Transition::AwaitMembers(names) => ("group.await_members", list(names)),
            Transition::SwitchOverForUpdate { target } => {
                ("group.switchover", format!("to {target}; {UPDATE_REASON}"))
            }
            Transition::ConfirmLease { length_ms } => ("group.confirm_lease", format!("{length_ms} ms")),
            Transition::HandOver { to, cause } => {
                let reason = handover::automatic_reason(*cause);
                ("group.hand_over", format!("to {to}; {reason}"))
            }
            Transition::Rebuild(name) => ("group.rebuild_member", format!("{name} {MAY_BE_DAMAGED}")),
            Transition::Trust(name) => ("group.trust_member", name.to_string()),
            Transition::ConfirmQuorum => ("group.confirm_quorum", String::new()),
            Transition::SetReadable(names) => ("group.set_readable", list(names)),
            Transition::Adopt { primary, epoch } => {
                ("group.adopt_primary", format!("{primary}, epoch {epoch}"))
            }
        }
    }
}

impl Advance {
    /// The command's action and detail for the audit log.
    pub fn summary(&self) -> (&'static str, String) {
        let (action, detail) = self.transition.summary();
        match &self.unlogged_loss {
            Some(loss) => (action, format!("{detail}; {loss}")),
            None => (action, detail),
        }
    }

    pub(crate) fn check_unchanged(&self, state: &State) -> Result<(), Refusal> {
        match state.group(&self.group)?.modified == self.planned_at {
            true => Ok(()),
            false => Err(Refusal::Fenced(format!("group {} has changed", self.group))),
        }
    }
}

/// Commits a transition, unless the group has changed since it was planned.
pub fn advance(state: &mut State, at: Stamp, command: Advance) -> Result<Change, Refusal> {
    command.check_unchanged(state)?;
    if matches!(command.transition, Transition::AwaitMembers(_)) {
        let replication = state.replication_of(state.group(&command.group)?).into_owned();
        state.replication.insert(command.group.clone(), replication);
    }
    edit(state, &command.group, |group, replication, revision| {
        replication.apply(group, command.transition, at, revision);
        Ok(())
    })
}

/// Changes a group together with its replication state.
pub(super) fn edit(
    state: &mut State,
    name: &Name,
    change: impl FnOnce(&mut Group, &mut Replication, Revision) -> Result<(), Refusal>,
) -> Result<Change, Refusal> {
    state.group(name)?;
    if !state.replication.contains_key(name) {
        return Err(Refusal::field("group", format!("group {name} {HAS_NO_STANDBY}")));
    }
    edit_or_create(state, name, change)
}

/// Like [`edit`], but also for a group that has never had a standby.
pub(super) fn edit_or_create(
    state: &mut State,
    name: &Name,
    change: impl FnOnce(&mut Group, &mut Replication, Revision) -> Result<(), Refusal>,
) -> Result<Change, Refusal> {
    let group_before = state.group(name)?;
    let before = state.replication_of(group_before).into_owned();
    let (mut group, mut replication) = (group_before.clone(), before.clone());
    let revision = state.revision.next();
    change(&mut group, &mut replication, revision)?;
    if group == *group_before && replication == before {
        return Ok(Change::none());
    }
    group.modified = revision;
    state.groups.insert(name.clone(), group);
    state.replication.insert(name.clone(), replication);
    Ok(Change::group(name))
}

impl Replication {
    /// Carries out a transition that [`plan`](super::plan()) returned for exactly this state.
    pub fn apply(&mut self, group: &mut Group, transition: Transition, at: Stamp, revision: Revision) {
        match transition {
            Transition::Elect(election) => {
                self.end_promotion(group, None, at);
                group.epoch = group.epoch.next();
                self.epoch = group.epoch;
                self.phase = Phase::Electing(election);
                self.readable.clear();
            }
            Transition::Promote { candidate, position, quorum } => {
                if let Phase::Electing(election) = &self.phase {
                    self.phase = Phase::Promoting { election: election.clone(), candidate, position, quorum };
                    self.quorum_revision = revision;
                }
            }
            Transition::Open { timeline } => {
                if let Phase::Promoting { candidate, quorum, .. } = self.phase.clone() {
                    self.end_promotion(group, Some(timeline), at);
                    self.quorums = vec![quorum];
                    self.forgotten = Forgotten::default();
                    self.set_primary(group, candidate);
                }
            }
            // An external group has no replication state.
            Transition::HandOver { .. } => {}
            Transition::AbandonEpoch(epoch) => self.abandoned = Some(epoch),
            Transition::Distrust(names) => {
                let epoch = self.last_past_epoch();
                self.distrusted.extend(names.into_iter().map(|name| (name, epoch)));
            }
            Transition::SwitchOverForUpdate { target } => {
                self.phase = Phase::Switchover { target };
                self.requester =
                    Some(Requester { actor: AUTOMATIC.to_owned(), reason: UPDATE_REASON.to_owned() });
            }
            Transition::CancelSwitchover => (self.phase, self.requester) = (Phase::Steady, None),
            Transition::ConfirmLease { length_ms } => self.lease.in_force_ms = length_ms,
            Transition::ChangeQuorum(quorum) => self.want_quorum(quorum, revision),
            Transition::AwaitMembers(names) => self.await_members(names, revision),
            Transition::ConfirmQuorum => {
                self.quorums = vec![self.wanted_quorum()];
                self.forgotten = Forgotten::default();
            }
            Transition::SetReadable(names) => self.readable = names,
            Transition::Rebuild(name) => _ = self.reinit.insert(name, revision),
            Transition::Trust(name) => _ = self.suspects.remove(&name),
            Transition::Adopt { primary, epoch } => {
                // The adopted primary's quorum is not known yet. For now, use every standby in the primary's region,
                // so that commits stay synchronous.
                let mut standbys: BTreeSet<Name> = self.regions.keys().cloned().collect();
                standbys.retain(|name| *name != primary && self.share_region(name, &primary));
                let synchronous = !standbys.is_empty() && self.wanted_quorum().synchronous;
                let was_restored = self.is_restored();
                self.quorums = vec![Quorum { standbys, synchronous }];
                self.forget_quorum(revision);
                if !was_restored {
                    self.quorums[0] = Quorum::default();
                }
                self.readable.clear();
                self.epoch = epoch;
                group.epoch = group.epoch.max(epoch).next();
                self.set_primary(group, primary);
            }
        }
    }

    fn set_primary(&mut self, group: &mut Group, primary: Name) {
        if let Some(region) = self.regions.get(&primary) {
            group.region = region.clone();
        }
        // A primary's data is what the other members copy, so nothing is left to rebuild it from.
        self.suspects.remove(&primary);
        group.primary = primary;
        self.requester = None;
        self.lease.forget_confirmation();
        self.phase = Phase::Steady;
    }

    /// Adds the promotion that is under way, if any, to the history.
    fn end_promotion(&mut self, group: &Group, timeline: Option<u32>, at: Stamp) {
        if let Phase::Promoting { election, candidate, position, .. } = &self.phase {
            self.history.push(Promotion {
                epoch: self.epoch,
                cause: election.cause,
                from: group.primary.clone(),
                to: candidate.clone(),
                position: *position,
                timeline,
                began: election.began,
                ended: at,
                requester: self.requester.clone(),
                target: None,
            });
            self.history.drain(..self.history.len().saturating_sub(HISTORY_MAX));
        }
    }
}
