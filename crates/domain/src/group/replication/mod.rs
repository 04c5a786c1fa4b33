//! Replication and failover of groups with more than one member.
//!
//! ```text
//! Steady ─► (Switchover) ─► Electing ─► Promoting ─► Steady
//!                              ▲───────────┘ the candidate failed
//! ```
//! Each member sends a [`Report`] twice a second and gets its group's [`Replication`] in return. The registry's leader
//! passes the reports to [`plan`], and commits the resulting [`Transition`].

mod after_restore;
pub mod commands;
pub mod data_loss;
mod election;
pub mod failover;
mod forgotten_members;
mod health;
pub mod lease;
mod plan;
mod report;
pub mod suspect;
mod transition;
pub mod unlogged;

use std::collections::{BTreeMap, BTreeSet};

pub use forgotten_members::{Forgotten, members_to_await};
pub use plan::{Blocker, Decision, plan};
pub use report::{Lsn, Observation, Position, Report, Role, StandbyStatus};
use serde::{Deserialize, Serialize};
pub use transition::{Advance, Transition, advance};

use crate::group::Group;
use crate::ids::{Epoch, Revision, Stamp};
use crate::values::Name;

/// The default length of a [`lease::Lease`].
pub const LEASE_MS: u64 = 3_000;
/// After this long, a default lease has expired. The extra 1 % allows for clocks that run at different rates. A group's
/// own lease may last longer: see [`lease::Lease::expired_ms`].
pub const LEASE_EXPIRED_MS: u64 = LEASE_MS + LEASE_MS / 100;
/// The time between two renewals of a default or longer lease.
pub const RENEW_EVERY_MS: u64 = 500;
/// The most members that a group may have.
pub const MEMBERS_MAX: usize = 5;
/// The most promotions that a group's history keeps.
pub const HISTORY_MAX: usize = 50;

/// The replication state of one group. It is created when the group gets its second member, or a lease of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Replication {
    /// The group's epoch when the last election began. Fencing raises the group's epoch, but leaves this field
    /// unchanged.
    pub epoch: Epoch,
    pub phase: Phase,
    /// `None` selects the default, which depends on the number of members.
    pub durability: Option<Durability>,
    /// Every quorum that the primary may be using, oldest first. An election must be safe whichever of them was in
    /// use. The last one is the wanted quorum, which the primary should use. Once the primary confirms the wanted
    /// quorum, the older quorums are dropped.
    pub quorums: Vec<Quorum>,
    /// The revision at which the wanted quorum last changed. The primary confirms a quorum by reporting this revision.
    pub quorum_revision: Revision,
    /// Each member's region.
    pub regions: BTreeMap<Name, Name>,
    /// Standbys that clients may read from.
    pub readable: BTreeSet<Name>,
    /// For each member, the revision of the last request to clone it again.
    pub reinit: BTreeMap<Name, Revision>,
    pub pause: Option<Pause>,
    /// The group's promotions, oldest first.
    pub history: Vec<Promotion>,
    /// [`Replication::abandoned_epochs`] finds most abandoned epochs in `history`. This field holds the newest one
    /// that it cannot find there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abandoned: Option<Epoch>,
    /// An operator can dismiss the warning about a member's diverged WAL. This map records where that WAL ends, for
    /// each such member.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dismissed_wal: BTreeMap<Name, Lsn>,
    /// The members that must be cloned again after a restore of the registry. A member's WAL up to the given epoch is
    /// not trusted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub distrusted: BTreeMap<Name, Epoch>,
    #[serde(default, skip_serializing_if = "Forgotten::is_empty")]
    pub forgotten: Forgotten,
    /// Who requested the switchover or failover that is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requester: Option<Requester>,
    #[serde(default, skip_serializing_if = "lease::Lease::is_default")]
    pub lease: lease::Lease,
    /// The [standbys that may be damaged](suspect), each with the revision at which it became a suspect.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub suspects: BTreeMap<Name, Revision>,
    /// Oldest first. They are not in `history`, because elections decide by that list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cancelled_switchovers: Vec<CancelledSwitchover>,
}

/// A switchover that was given up before the primary shut down, because its target stopped streaming.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CancelledSwitchover {
    pub epoch: Epoch,
    pub primary: Name,
    pub target: Name,
    pub at: Stamp,
    pub requester: Option<Requester>,
}

/// The actor that requested a change of primary, and the reason given.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Requester {
    pub actor: String,
    pub reason: String,
}

/// The actor that is recorded for an automatic change of primary.
pub const AUTOMATIC: &str = "registry";

/// Whether a group's commits wait for standbys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Durability {
    /// Commits always wait for standbys. Without a standby, writes stop.
    Strict,
    /// Commits wait for standbys if there are any. Without a standby, writes continue and automatic failover is off.
    Available,
    /// Commits never wait for a standby. A failover may lose the last commits.
    Async,
}

/// Standbys that extend the primary's lease by receiving its WAL, and that acknowledge its commits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Quorum {
    /// If this set is empty, the primary needs no lease, and only an operator can replace the primary.
    pub standbys: BTreeSet<Name>,
    /// Whether commits wait for these standbys.
    pub synchronous: bool,
}

/// A group's phase in the process of changing its primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Phase {
    /// The primary admits clients.
    Steady,
    /// The primary must shut down cleanly.
    Switchover { target: Name },
    /// Every member must stop writing and receiving WAL, and then report its position.
    Electing(Election),
    /// The candidate must promote itself and confirm the quorum, without admitting clients. The other members follow
    /// the candidate.
    Promoting { election: Election, candidate: Name, position: Lsn, quorum: Quorum },
}

/// Why a new primary is being chosen, and under which conditions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Election {
    pub cause: Cause,
    /// The member that an operator asked to promote.
    pub target: Option<Name>,
    /// The start of the old primary's shutdown checkpoint, if the primary shut down cleanly. That checkpoint is the
    /// last record in its WAL.
    pub shutdown_lsn: Option<Lsn>,
    /// When the group lost its primary.
    pub began: Stamp,
}

/// The cause of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// PostgreSQL no longer runs as a primary. Also used when clients cannot commit and the election itself stops the
    /// primary.
    PrimaryStopped,
    /// Neither the registry nor the standbys have had contact with the primary for the length of a lease.
    PrimaryLost,
    Switchover,
    /// An operator requested a failover without data loss.
    Manual,
    /// An operator requested a failover, and accepted the loss of data.
    Forced,
}

/// Automatic failover is off for a while.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pause {
    pub until: Stamp,
    pub actor: String,
    pub reason: String,
}

/// One promotion in a group's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Promotion {
    pub epoch: Epoch,
    pub cause: Cause,
    pub from: Name,
    pub to: Name,
    /// The end of the candidate's WAL when it was chosen.
    pub position: Lsn,
    /// The new primary's timeline. `None` means that the promotion was abandoned, and that no client wrote in this
    /// epoch.
    pub timeline: Option<u32>,
    pub began: Stamp,
    pub ended: Stamp,
    /// `None` if the promotion was automatic, or happened before cluster version 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requester: Option<Requester>,
    /// The member that was asked for. `None` if none was, and before cluster version 13.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<Name>,
}

impl Quorum {
    /// How many standbys must flush a commit. Together with the primary, they form a majority.
    pub fn acks(&self) -> usize {
        self.standbys.len().div_ceil(2)
    }

    /// Whether a commit needs an acknowledgement from at least one of the standbys that `is_member` selects. This is
    /// true if the remaining standbys are too few to acknowledge a commit.
    pub fn is_blocked_by(&self, is_member: impl Fn(&Name) -> bool) -> bool {
        let others = self.standbys.iter().filter(|name| !is_member(name));
        others.count() < self.acks()
    }
}

impl Replication {
    /// The state of a group that has had one member until now.
    pub fn of_single_member(group: &Group) -> Replication {
        Replication {
            epoch: group.epoch,
            phase: Phase::Steady,
            durability: None,
            quorums: vec![Quorum::default()],
            quorum_revision: Revision::default(),
            regions: BTreeMap::from([(group.primary.clone(), group.region.clone())]),
            readable: BTreeSet::new(),
            reinit: BTreeMap::new(),
            pause: None,
            history: Vec::new(),
            abandoned: None,
            dismissed_wal: BTreeMap::new(),
            distrusted: BTreeMap::new(),
            forgotten: Forgotten::default(),
            requester: None,
            lease: lease::Lease::default(),
            suspects: BTreeMap::new(),
            cancelled_switchovers: Vec::new(),
        }
    }

    /// The member that is, or is becoming, the primary.
    pub fn leader<'a>(&'a self, group: &'a Group) -> Option<&'a Name> {
        match &self.phase {
            Phase::Steady | Phase::Switchover { .. } => Some(&group.primary),
            Phase::Electing(_) => None,
            Phase::Promoting { candidate, .. } => Some(candidate),
        }
    }

    /// Whether the group's primary may admit clients and renew its lease.
    pub fn has_primary(&self) -> bool {
        matches!(self.phase, Phase::Steady | Phase::Switchover { .. })
    }

    /// The quorum that the primary, or the candidate being promoted, should use.
    pub fn wanted_quorum(&self) -> Quorum {
        match &self.phase {
            Phase::Promoting { quorum, .. } => quorum.clone(),
            _ => self.quorums.last().cloned().unwrap_or_default(),
        }
    }

    /// The durability in effect while this member is the primary. The default durability depends on the number of
    /// members in the primary's region.
    pub fn durability_for(&self, primary: &Name) -> Durability {
        let local = self.regions.keys().filter(|name| self.share_region(name, primary));
        self.durability.unwrap_or(match local.count() {
            0..=2 => Durability::Available,
            _ => Durability::Strict,
        })
    }

    /// Whether `one` and `other` are members in the same region.
    pub fn share_region(&self, one: &Name, other: &Name) -> bool {
        let region = self.regions.get(one);
        region.is_some() && region == self.regions.get(other)
    }

    /// Whether another member is in this member's region.
    fn has_local_standby(&self, primary: &Name) -> bool {
        let mut members = self.regions.keys();
        members.any(|name| name != primary && self.share_region(name, primary))
    }

    /// Whether every commit waits for standbys, whichever quorum the primary uses.
    fn is_synchronous(&self) -> bool {
        !self.is_restored() && self.quorums.iter().all(|quorum| quorum.synchronous)
    }

    /// Whether automatic failover is off.
    pub fn is_paused(&self, now: Stamp) -> bool {
        self.pause.as_ref().is_some_and(|pause| now < pause.until)
    }

    /// The epochs whose timeline number may have been used twice.
    ///
    /// Suppose that one member is promoted, and a second member misses that promotion and is promoted next. Both may
    /// then choose the same timeline number, and `pg_rewind` cannot tell their histories apart. So a member must be
    /// cloned again instead of rewound, unless its WAL is newer than all of the returned epochs.
    ///
    /// This applies even if the member's agent never learned of an abandoned epoch, because a standby's PostgreSQL
    /// follows its upstream server to a new timeline on its own.
    pub fn abandoned_epochs(&self) -> Vec<Epoch> {
        let current = match &self.phase {
            Phase::Promoting { candidate, .. } => Some(candidate),
            _ => None,
        };
        let successors = self.history.iter().skip(1).map(|next| Some(&next.to));
        let pairs = self.history.iter().zip(successors.chain([current]));
        pairs
            .filter(|(one, next)| one.timeline.is_none() && next.is_some_and(|next| *next != one.to))
            .map(|(one, _)| one.epoch)
            .chain(self.abandoned)
            .collect()
    }

    /// The epoch of the last forced failover. A forced failover may lose acknowledged commits.
    pub fn forced_epoch(&self) -> Option<Epoch> {
        let mut history = self.history.iter();
        Some(history.rfind(|promotion| promotion.cause == Cause::Forced)?.epoch)
    }

    /// Sets the quorum that the primary or candidate should use.
    fn want_quorum(&mut self, wanted: Quorum, revision: Revision) {
        self.quorum_revision = revision;
        if let Phase::Promoting { quorum, .. } = &mut self.phase {
            *quorum = wanted;
        } else {
            self.quorums.retain(|quorum| *quorum != wanted);
            self.quorums.push(wanted);
        }
    }

    /// Marks the quorum as unknown, for example after a restore of the registry. The primary may be using any quorum,
    /// so no standby is safe to promote until the primary has confirmed its quorum.
    pub fn forget_quorum(&mut self, revision: Revision) {
        // Drop the abandoned promotions. Their candidates may no longer be safe to promote, because clients may have
        // written in the meantime.
        while let Some(attempt) = self.history.pop_if(|promotion| promotion.timeline.is_none()) {
            self.abandoned = self.abandoned.max(Some(attempt.epoch));
        }
        self.quorums.insert(0, Quorum::unknown());
        self.lease.forget_confirmation();
        self.quorum_revision = revision;
    }
}
