//! Finds the member with a group's newest commits after the registry is restored. A restored registry does not know
//! about failovers that happened after its backup.
//!
//! It also does not know the group's quorum: the standbys that acknowledge the primary's commits. The restore
//! therefore marks each group with [`Quorum::unknown`]. The mark is removed when a running primary confirms its
//! quorum, or when an election of a new primary ends. Such an election waits for every member, because any member may
//! have the only copy of a commit.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::plan::Planner;
use super::{
    Blocker, Cause, Decision, Election, LEASE_EXPIRED_MS, Lsn, Phase, Position, Quorum, Replication, Report,
    Role, Transition,
};
use crate::ids::Epoch;
use crate::values::Name;

impl Quorum {
    /// A placeholder for the quorums that a restored registry has forgotten. It cannot be mistaken for a real quorum,
    /// because no real quorum is both empty and synchronous.
    pub fn unknown() -> Quorum {
        Quorum { standbys: BTreeSet::new(), synchronous: true }
    }
}

impl Replication {
    /// Whether the registry was restored, and does not know yet which member has the newest commits.
    pub fn is_restored(&self) -> bool {
        self.quorums.contains(&Quorum::unknown())
    }

    /// Returns [`abandoned_epochs`](Self::abandoned_epochs) for one member. If `distrusted` has an epoch for the
    /// member, that epoch is added, because the member's WAL up to that epoch cannot be trusted after a restore.
    pub fn abandoned_epochs_of(&self, member: &Name) -> Vec<Epoch> {
        let mut epochs = self.abandoned_epochs();
        epochs.extend(self.distrusted.get(member));
        epochs
    }

    /// The last epoch before the current one.
    pub(super) fn last_past_epoch(&self) -> Epoch {
        Epoch(self.epoch.0.saturating_sub(1))
    }
}

impl<'a> Planner<'a> {
    /// Decides when the first election after a restore begins. Returns `None` if the ordinary rules apply.
    pub(super) fn after_restore(&self) -> Option<Decision> {
        let replication = self.replication;
        let leader = replication.leader(self.group).and_then(|name| self.report(name));
        let is_alone = self.names().count() == 1 && replication.phase == Phase::Steady;
        if !replication.is_restored() || is_alone || leader.is_some_and(|r| r.role == Role::Primary) {
            return None;
        }
        // If an election has begun since the restore, let it continue. The restore raises `group.epoch` but not
        // `replication.epoch`, and only a new election makes the two equal again.
        if !replication.has_primary() && replication.epoch == self.group.epoch {
            return None;
        }
        // An election stops any primary that is still running, so start the election only if it can succeed.
        let missing =
            self.missing(|name| self.seen.reports.get(name).is_some_and(|r| r.role != Role::Primary));
        if !missing.is_empty() {
            return Some(Decision::Wait(self.waits_for(missing)));
        }
        Some(Decision::Commit(Transition::Elect(Election {
            cause: Cause::PrimaryStopped,
            target: None,
            shutdown_lsn: None,
            began: self.now,
        })))
    }

    /// Chooses the member with the newest WAL. Waits until no other member can have newer commits, or until an
    /// operator accepts the loss of such commits.
    pub(super) fn choose_after_restore(&self, election: &Election) -> Result<(&'a Name, Lsn), Blocker> {
        let missing = self.missing(|name| self.position(name).is_some());
        let is_forced = election.cause == Cause::Forced;
        let is_eligible = |name: &Name| *name == self.group.primary || self.group.is_promotable(name);
        let is_local = |name: &Name| self.replication.share_region(name, &self.group.primary);
        let present = || self.names().filter_map(|name| Some((name, self.position(name)?)));
        let rank = |(name, position): &(&'a Name, Position)| {
            (
                *position,
                is_forced || !self.replication.is_suspect(name),
                Reverse(self.failures(name)),
                **name == self.group.primary,
                !self.replication.is_suspect(name),
                is_local(name),
                self.group.priority_of(name),
                Reverse(*name),
            )
        };
        let best = present().filter(|(name, _)| !is_forced || is_eligible(name)).max_by_key(rank);
        let Some((name, position)) = best else {
            return Err(self.waits_for(missing));
        };
        let has_waited = self.now.millis_since(election.began) >= LEASE_EXPIRED_MS;
        let is_safe = missing.is_empty() || (is_forced && has_waited && self.has_no_writer());
        match is_safe {
            true => Ok((name, position.lsn)),
            false if is_forced => Err(Blocker::LeaseValid),
            false => self.earlier_candidate().ok_or_else(|| self.waits_for(missing)),
        }
    }

    /// The members that must be cloned again and are not yet marked as distrusted.
    ///
    /// A member must be cloned again if it is absent, or if it last followed a different primary than the candidate
    /// did. Such a member may have been promoted at the same position and with the same timeline number as the
    /// candidate. PostgreSQL could not tell the two histories apart.
    pub(super) fn members_to_distrust(&self, candidate: &Name) -> BTreeSet<Name> {
        let replication = self.replication;
        let wal_epoch = |name: &Name| self.position(name).map(|position| position.wal_epoch);
        let is_marked =
            |name: &Name| replication.distrusted.get(name) == Some(&replication.last_past_epoch());
        self.missing(|name| {
            !replication.is_restored() || wal_epoch(name) == wal_epoch(candidate) || is_marked(name)
        })
    }

    /// Whether every lease that an absent member might hold has expired.
    fn has_no_writer(&self) -> bool {
        let expired_ms = self.lease_expired_ms().max(LEASE_EXPIRED_MS);
        let extends_lease = |report: &Report| report.role == Role::Standby && report.quiet_ms < expired_ms;
        self.is_lease_expired() && !self.seen.reports.values().any(extends_lease)
    }

    /// Builds the `Blocker` that names the missing members. "Forgotten" members, which joined after the registry's
    /// backup, take precedence, because an operator must make them join again.
    fn waits_for(&self, missing: BTreeSet<Name>) -> Blocker {
        let forgotten: BTreeSet<Name> = self.replication.forgotten_members().cloned().collect();
        match forgotten.is_empty() {
            true => Blocker::Restored(missing),
            false => Blocker::Forgotten(forgotten),
        }
    }

    fn missing(&self, is_present: impl Fn(&Name) -> bool) -> BTreeSet<Name> {
        self.names().filter(|name| !is_present(name)).cloned().collect()
    }

    fn names(&self) -> impl Iterator<Item = &'a Name> {
        let members = self.group.members.iter().map(|member| &member.name);
        members.chain(self.replication.forgotten_members())
    }
}
