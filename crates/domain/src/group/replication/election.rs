//! Chooses the member to promote. In this file, a "quorum" is the set of standbys that acknowledge the primary's
//! commits, and a member's "position" is the end of its WAL.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::plan::Planner;
use super::{
    Blocker, Cause, Durability, Election, LEASE_EXPIRED_MS, LEASE_MS, Lsn, Position, Promotion, Quorum, Role,
    Transition,
};
use crate::ids::Epoch;
use crate::values::Name;

/// How long an election waits for a running standby to report its position, before it chooses another member.
const GRACE_MS: u64 = LEASE_EXPIRED_MS;
/// Used instead of `GRACE_MS` if an operator requested the election. When the wait ends, the election may fall back to
/// the old primary. The operator wants a standby to be promoted, so this wait is longer.
const REQUESTED_GRACE_MS: u64 = 20_000;
/// For how many leases a forced failover waits, at most, for the standbys other than its candidate to stop receiving
/// WAL.
const FORCED_WAIT_LEASES: u64 = 3;
/// How long a switchover waits for a second standby to report.
const FOLLOWER_WAIT_MS: u64 = 500;

type Choice<'a> = Result<(&'a Name, Lsn), Blocker>;

impl<'a> Planner<'a> {
    /// The step that ends an election.
    pub(super) fn elect(&self, election: &Election) -> Result<Transition, Blocker> {
        // A primary that has stopped holds no lease. Record that, because its report may be gone before the election
        // ends: its agent exits, and the registry's leader may change. The next primary brings the long lease back.
        if self.replication.lease.in_force_ms > LEASE_MS
            && self.is_fenced()
            && !self.replication.is_restored()
        {
            return Ok(Transition::ConfirmLease { length_ms: LEASE_MS });
        }
        let (candidate, position) = self.choose(election)?;
        if self.is_first_follower_expected(election, candidate) {
            return Err(Blocker::FinalWalMissing);
        }
        let distrusted = self.members_to_distrust(candidate);
        if !distrusted.is_empty() {
            return Ok(Transition::Distrust(distrusted));
        }
        Ok(match self.epoch_to_abandon(election, candidate) {
            Some(epoch) => Transition::AbandonEpoch(epoch),
            None => self.promote(candidate, position),
        })
    }

    /// Chooses a standby if one is safe to promote. Otherwise chooses the old primary, which has every commit.
    fn choose(&self, election: &Election) -> Choice<'a> {
        if self.replication.is_restored() && election.target.is_none() {
            return self.choose_after_restore(election);
        }
        let name = &self.group.primary;
        let old = self.position(name).map(|position| (name, position.lsn));
        let is_automatic = matches!(election.cause, Cause::PrimaryStopped | Cause::PrimaryLost);
        if is_automatic && self.replication.is_paused(self.now) {
            return old.ok_or(Blocker::Paused);
        }
        let is_forced = election.cause == Cause::Forced;
        let standby = match self.safe_standby(election) {
            Ok(best) if election.target.as_ref().is_none_or(|target| target == best.0) => Ok(best),
            _ if is_forced => self.forced_standby(election),
            other => other,
        };
        match (standby, old) {
            (Ok(standby), Some(old)) => {
                let loses_commits = !is_forced && !self.replication.is_synchronous() && standby.1 < old.1;
                let keeps_failing = self.failures(standby.0) > self.failures(old.0);
                Ok(if loses_commits || keeps_failing { old } else { standby })
            }
            (Ok(standby), None) => Ok(standby),
            (Err(Blocker::LeaseValid), _) => Err(Blocker::LeaseValid),
            (Err(blocker), _) if self.is_standby_expected(election) => Err(blocker),
            (Err(blocker), old) => old.or_else(|| self.earlier_candidate()).ok_or(blocker),
        }
    }

    /// Chooses a standby that has every synchronous commit, once the old primary can no longer write.
    fn safe_standby(&self, election: &Election) -> Choice<'a> {
        let is_target = |name: &Name| election.target.as_ref() == Some(name);
        if let Some(shutdown_lsn) = election.shutdown_lsn {
            let is_in_grace = self.waited_ms(election) < GRACE_MS || self.is_standby_expected(election);
            let takes_any = election.target.is_none() || !is_in_grace;
            let complete = self.positions().filter(|(name, position)| {
                position.lsn > shutdown_lsn
                    && !self.replication.is_suspect(name)
                    && (is_target(name)
                        || (takes_any && self.is_in_quorum(name) && self.group.is_promotable(name)))
            });
            let best = complete.max_by_key(|(name, position)| {
                (
                    Reverse(self.failures(name)),
                    is_target(name),
                    self.group.priority_of(name),
                    position.lsn,
                    Reverse(*name),
                )
            });
            if let Some((name, position)) = best.filter(|_| self.is_fenced() || self.is_lease_expired()) {
                return Ok((name, position.lsn));
            }
            // No standby is known to have received all WAL up to the shutdown. Do not choose a standby if the old
            // primary can take over again. Also do not choose a standby if commits were asynchronous, because then
            // only the old primary is known to have every commit.
            let is_old_alive = self.seen.reports.contains_key(&self.group.primary);
            if (is_old_alive && is_in_grace) || !self.replication.is_synchronous() {
                return Err(Blocker::FinalWalMissing);
            }
        }

        let is_detached = |name: &Name| self.position(name).is_some() || self.is_superseded(name);
        self.check_quorums(is_detached)?;
        let is_cut_off = self.check_quorums(|name| is_detached(name) && self.is_quiet(name)).is_ok();
        if !(self.is_fenced() || (self.is_lease_expired() && is_cut_off)) {
            return Err(Blocker::LeaseValid);
        }
        // The quorum member with the longest WAL has every commit. A diverged member cannot win this comparison,
        // because its WAL ends before the old primary's first commit.
        let candidates = self.positions().filter(|(name, _)| self.is_in_quorum(name));
        let best = candidates.max_by_key(|(name, position)| {
            (
                position.lsn,
                self.may_promote(name),
                Reverse(self.failures(name)),
                is_target(name),
                self.group.priority_of(name),
                Reverse(*name),
            )
        });
        let (name, position) = best.ok_or(Blocker::NoCandidate)?;
        match self.group.is_promotable(name) {
            true if self.replication.is_suspect(name) => Err(Blocker::Suspect),
            true => Ok((name, position.lsn)),
            false => Err(Blocker::NeverPromoted),
        }
    }

    /// Chooses the member that the operator named, or else the standby with the newest WAL in the primary's region.
    fn forced_standby(&self, election: &Election) -> Choice<'a> {
        let is_eligible = |name: &Name| match &election.target {
            Some(target) => target == name,
            None => {
                self.replication.share_region(name, &self.group.primary) && self.group.is_promotable(name)
            }
        };
        let eligible = self.positions().filter(|(name, _)| is_eligible(name));
        let (name, position) = eligible
            .max_by_key(|(name, position)| {
                (*position, self.may_promote(name), self.group.priority_of(name), Reverse(*name))
            })
            .ok_or(Blocker::NoCandidate)?;
        let waited_ms = self.now.millis_since(election.began);
        let may_extend_lease =
            |name: &Name| self.is_standby(name) && self.is_in_quorum(name) && !self.is_quiet(name);
        let wait_max_ms = FORCED_WAIT_LEASES * self.lease_expired_ms().max(LEASE_EXPIRED_MS);
        let are_others_quiet = waited_ms >= wait_max_ms || !self.standbys().any(may_extend_lease);
        let is_stopped =
            self.is_fenced() || (self.is_lease_expired() && self.is_quiet(name) && are_others_quiet);
        // Always give every running standby time to report.
        (waited_ms >= LEASE_EXPIRED_MS && is_stopped)
            .then_some((name, position.lsn))
            .ok_or(Blocker::LeaseValid)
    }

    /// Returns the candidate of an earlier promotion that was abandoned. No client has written since that candidate
    /// was chosen, so it is still safe to promote. The usual safety checks may be unable to show this, because members
    /// that have begun to copy from the candidate report no position.
    pub(super) fn earlier_candidate(&self) -> Option<(&'a Name, Lsn)> {
        let mut attempts = self.attempts();
        attempts.find_map(|attempt| Some((&attempt.to, self.position(&attempt.to)?.lsn)))
    }

    /// Whether a standby that could be chosen is about to report its position.
    fn is_standby_expected(&self, election: &Election) -> bool {
        let could_be_chosen = |name: &Name| {
            election.cause == Cause::Forced
                || election.target.as_ref() == Some(name)
                || self.is_in_quorum(name)
        };
        let is_late = |name: &Name| self.is_standby(name) && self.position(name).is_none();
        let grace_ms = match election.cause {
            Cause::Switchover | Cause::Manual => REQUESTED_GRACE_MS,
            _ => GRACE_MS,
        };
        self.waited_ms(election) < grace_ms
            && self.standbys().any(|name| is_late(name) && could_be_chosen(name))
    }

    /// Whether a switchover should briefly wait for a second standby to report.
    ///
    /// The switchover needs only its target's report. But if a second standby has reported, the new primary starts
    /// with that standby in its quorum. A primary that starts without a quorum must finish a checkpoint before it can
    /// adopt one, and the checkpoint takes longer than this wait.
    fn is_first_follower_expected(&self, election: &Election, candidate: &Name) -> bool {
        let others = || self.standbys().filter(|name| *name != candidate && self.is_in_quorum(name));
        election.cause == Cause::Switchover
            && self.replication.is_synchronous()
            && self.waited_ms(election) < FOLLOWER_WAIT_MS
            && others().any(|name| self.is_standby(name))
            && others().all(|name| self.position(name).is_none())
    }

    /// The time since the election began, or since its last promotion was abandoned.
    fn waited_ms(&self, election: &Election) -> u64 {
        let retried = self.attempts().next().map(|attempt| attempt.ended);
        self.now.millis_since(election.began.max(retried.unwrap_or_default()))
    }

    /// If the candidate of a forced failover missed the last promotion, returns the epoch of that promotion. Such a
    /// candidate may reuse the timeline number that the promotion took, so the promotion's epoch must be marked as
    /// abandoned.
    fn epoch_to_abandon(&self, election: &Election, candidate: &Name) -> Option<Epoch> {
        let last = self.replication.history.iter().rfind(|promotion| promotion.timeline.is_some())?;
        let wal_epoch = self.position(candidate)?.wal_epoch;
        let is_behind = Some(self.report(candidate)?.timeline) < last.timeline || wal_epoch < last.epoch;
        let is_known = self.replication.abandoned >= Some(last.epoch);
        (election.cause == Cause::Forced && is_behind && !is_known).then_some(last.epoch)
    }

    fn promote(&self, candidate: &Name, position: Lsn) -> Transition {
        // A member that has more WAL than the candidate has diverged. That member joins the quorum only after it has
        // been rewound.
        let followers = self.positions().filter(|(name, theirs)| {
            *name != candidate && theirs.lsn <= position && self.replication.share_region(name, candidate)
        });
        let standbys: BTreeSet<Name> = followers.map(|(name, _)| name.clone()).collect();
        let is_async = self.replication.durability_for(candidate) == Durability::Async;
        Transition::Promote {
            candidate: candidate.clone(),
            position,
            quorum: Quorum { synchronous: !is_async && !standbys.is_empty(), standbys },
        }
    }

    /// The abandoned promotions since the group last had a primary, newest first.
    fn attempts(&self) -> impl Iterator<Item = &'a Promotion> {
        let history = self.replication.history.iter().rev();
        history.take_while(|promotion| promotion.timeline.is_none())
    }

    /// Half the number of a member's failed promotions, rounded down. A single failure thus counts as 0, so each
    /// candidate gets a second try. Retrying is cheaper than changing the candidate, because a change forces members
    /// to be cloned again.
    pub(super) fn failures(&self, name: &Name) -> usize {
        self.attempts().filter(|attempt| attempt.to == *name).count() / 2
    }

    /// Whether the old primary has reported, in this election, that it has stopped.
    fn is_fenced(&self) -> bool {
        self.report(&self.group.primary).is_some_and(|report| report.role != Role::Primary)
    }

    pub(super) fn is_lease_expired(&self) -> bool {
        self.seen.lease_age_ms >= self.lease_expired_ms()
    }

    /// Whether a member's last report, from any epoch, shows it as a standby.
    fn is_standby(&self, name: &Name) -> bool {
        self.seen.reports.get(name).is_some_and(|report| report.role == Role::Standby)
    }

    fn is_in_quorum(&self, name: &Name) -> bool {
        let mut quorums = self.replication.quorums.iter();
        quorums.any(|quorum| quorum.standbys.contains(name))
    }

    /// All members but the old primary.
    fn standbys(&self) -> impl Iterator<Item = &'a Name> {
        let names = self.group.members.iter().map(|member| &member.name);
        names.filter(|name| **name != self.group.primary)
    }

    fn positions(&self) -> impl Iterator<Item = (&'a Name, Position)> {
        self.standbys().filter_map(|name| Some((name, self.position(name)?)))
    }

    pub(super) fn position(&self, name: &Name) -> Option<Position> {
        self.report(name)
            .filter(|report| report.role == Role::Standby && self.has_valid_position(name, report))?
            .position
    }
}
