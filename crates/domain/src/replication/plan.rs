//! Decides when a group gets a new primary, which member that is, and which standbys form the quorum.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;

use super::{
    Cause, Durability, Election, LEASE_EXPIRED_MS, Lsn, Observation, Phase, Position, Quorum, Replication,
    Report, Role, StandbyStatus, Transition,
};
use crate::group::Group;
use crate::ids::Stamp;
use crate::values::Name;

/// A standby that has been stalled for this long leaves the quorum and gets no readers.
const STALLED_MAX_MS: u64 = 2_000;
/// A standby joins the quorum, gets readers or takes over in a switchover only while it lags by less.
pub(super) const CAUGHT_UP_BYTES: u64 = 16 << 20;
/// A standby that lags by more loses its readers.
const READ_LAG_MAX_BYTES: u64 = 64 << 20;

/// What the registry should do about one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The group has a primary, and nothing needs to change.
    Healthy,
    Wait(Blocker),
    Commit(Transition),
}

/// Why a group may be without a primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Blocker {
    /// The registry cannot reach the primary's agent, but standbys receive its WAL.
    PrimaryStillStreams,
    Paused,
    /// The primary was running without a synchronous standby.
    NoSynchronousStandby,
    /// Acknowledged commits may exist only on these standbys.
    StandbysMissing(BTreeSet<Name>),
    /// The old primary may still be accepting writes.
    LeaseValid,
    /// The old primary shut down cleanly, and no standby has reported all of its WAL.
    FinalWalMissing,
    NoCandidate,
    Promoting(Name),
    /// A strict group admits no client until a standby streams from its new primary.
    NeedsStandby(Name),
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Blocker::PrimaryStillStreams => {
                write!(
                    f,
                    "the primary's agent does not report, but standbys still receive its WAL"
                )
            }
            Blocker::Paused => write!(f, "automatic failover is paused"),
            Blocker::NoSynchronousStandby => write!(
                f,
                "the primary had no synchronous standby, so only it is known to have every acknowledged commit"
            ),
            Blocker::StandbysMissing(names) => {
                let names: Vec<&str> = names.iter().map(Name::as_str).collect();
                write!(f, "acknowledged commits may exist only on {}", names.join(", "))
            }
            Blocker::LeaseValid => write!(f, "the old primary's lease has not expired yet"),
            Blocker::FinalWalMissing => write!(f, "no standby has reported the old primary's last WAL yet"),
            Blocker::NoCandidate => write!(f, "no standby has reported its position yet"),
            Blocker::Promoting(name) => write!(f, "{name} is being promoted"),
            Blocker::NeedsStandby(name) => {
                write!(f, "the group is strict, and no standby streams from {name} yet")
            }
        }
    }
}

/// The next step for a group.
pub fn plan(group: &Group, replication: &Replication, seen: &Observation, now: Stamp) -> Decision {
    let planner = Planner {
        group,
        replication,
        seen,
        now,
    };
    if let Some(adoption) = planner.newer_primary() {
        return Decision::Commit(adoption);
    }
    match &replication.phase {
        Phase::Steady => planner.supervise(None),
        Phase::Switchover { target } => planner.supervise(Some(target)),
        Phase::Electing(election) => match planner.choose(election) {
            Ok((candidate, position)) => Decision::Commit(planner.promote(candidate, position)),
            Err(blocker) => Decision::Wait(blocker),
        },
        Phase::Promoting {
            election, candidate, ..
        } => planner.finish(election, candidate),
    }
}

struct Planner<'a> {
    group: &'a Group,
    replication: &'a Replication,
    seen: &'a Observation,
    now: Stamp,
}

impl<'a> Planner<'a> {
    /// A registry that was restored from a backup does not know of later failovers.
    fn newer_primary(&self) -> Option<Transition> {
        let reports = self.seen.reports.iter();
        let (name, report) =
            reports.max_by_key(|(_, report)| (report.epoch, report.role == Role::Primary))?;
        (report.epoch > self.replication.epoch && report.role == Role::Primary).then(|| Transition::Adopt {
            primary: name.clone(),
            epoch: report.epoch,
        })
    }

    /// The group has a primary.
    fn supervise(&self, target: Option<&Name>) -> Decision {
        let primary = &self.group.primary;
        let elect = |cause, shutdown_lsn| {
            Decision::Commit(Transition::Elect(Election {
                cause,
                target: target.cloned(),
                shutdown_lsn,
                began: self.now,
            }))
        };
        match self.report(primary) {
            Some(report) if report.role == Role::Primary => match target {
                Some(target) if is_stalled(report.standbys.get(target)) => {
                    Decision::Commit(Transition::CancelSwitchover)
                }
                Some(_) => Decision::Healthy,
                None => self.maintain(report).map_or(Decision::Healthy, Decision::Commit),
            },
            // Its own agent restarts it.
            _ if self.group.members.len() == 1 => Decision::Healthy,
            Some(report) if target.is_some() => elect(Cause::Switchover, report.shutdown_lsn),
            Some(report) => elect(Cause::PrimaryStopped, report.shutdown_lsn),
            None if self.seen.lease_age_ms < LEASE_EXPIRED_MS => Decision::Healthy,
            // An election stops a primary that is alive, so it begins only when it can end.
            None => match self.can_replace_lost_primary() {
                Ok(()) => elect(Cause::PrimaryLost, None),
                Err(blocker) => Decision::Wait(blocker),
            },
        }
    }

    fn can_replace_lost_primary(&self) -> Result<(), Blocker> {
        let is_standby = |name: &Name| {
            self.report(name)
                .is_some_and(|report| report.role == Role::Standby)
        };
        self.check_quorums(is_standby)?;
        if self
            .check_quorums(|name| is_standby(name) && self.is_quiet(name))
            .is_err()
        {
            return Err(Blocker::PrimaryStillStreams);
        }
        match self.replication.is_paused(self.now) {
            true => Err(Blocker::Paused),
            false => Ok(()),
        }
    }

    /// Keeps the quorum and the readable standbys in line with what the primary sees.
    fn maintain(&self, report: &Report) -> Option<Transition> {
        let (replication, primary) = (self.replication, &self.group.primary);
        let quorum = self.next_quorum(primary, report);
        if quorum != replication.wanted_quorum() {
            return Some(Transition::ChangeQuorum(quorum));
        }
        if replication.quorums.len() > 1 && report.quorum_revision == Some(replication.quorum_revision) {
            return Some(Transition::ConfirmQuorum);
        }
        let readable = self.local_standbys(primary, report, |name, status| {
            match replication.readable.contains(name) {
                true => !is_stalled(Some(status)) && status.replay_lag_bytes < READ_LAG_MAX_BYTES,
                false => is_current(status) && status.replay_lag_bytes < CAUGHT_UP_BYTES,
            }
        });
        (readable != replication.readable).then_some(Transition::SetReadable(readable))
    }

    fn next_quorum(&self, primary: &Name, report: &Report) -> Quorum {
        let wanted = self.replication.wanted_quorum();
        let durability = self.replication.durability_for(primary);
        let mut standbys = self.local_standbys(primary, report, |name, status| {
            match wanted.standbys.contains(name) {
                true => !is_stalled(Some(status)),
                false => is_current(status) && status.flush_lag_bytes < CAUGHT_UP_BYTES,
            }
        });
        if standbys.is_empty() && durability == Durability::Strict {
            standbys = wanted.standbys;
        }
        Quorum {
            synchronous: durability != Durability::Async && !standbys.is_empty(),
            standbys,
        }
    }

    fn local_standbys(
        &self,
        primary: &Name,
        report: &Report,
        is_chosen: impl Fn(&Name, &StandbyStatus) -> bool,
    ) -> BTreeSet<Name> {
        let local = report.standbys.iter();
        local
            .filter(|(name, _)| *name != primary && self.replication.share_region(name, primary))
            .filter(|(name, status)| is_chosen(name, status))
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// The member to promote.
    fn choose(&self, election: &Election) -> Result<(&'a Name, Lsn), Blocker> {
        let old = &self.group.primary;
        let is_automatic = matches!(election.cause, Cause::PrimaryStopped | Cause::PrimaryLost);
        let standby = match is_automatic && self.replication.is_paused(self.now) {
            true => Err(Blocker::Paused),
            false => self.choose_standby(election),
        };
        // The old primary has every commit. It is chosen when no standby is known to.
        let is_lossless = election.shutdown_lsn.is_some()
            || election.cause == Cause::Forced
            || self.replication.quorums.iter().all(|quorum| quorum.synchronous);
        match (standby, self.position(old)) {
            (Ok(standby), _) if is_lossless => Ok(standby),
            (Ok(standby), Some(position)) if standby.1 >= position.lsn => Ok(standby),
            (Err(blocker), _) if self.is_target_expected(election) => Err(blocker),
            (_, Some(position)) => Ok((old, position.lsn)),
            (standby, None) => standby,
        }
    }

    /// Whether the member that a person named is about to report its position.
    fn is_target_expected(&self, election: &Election) -> bool {
        election.target.as_ref().is_some_and(|target| {
            let is_standby = self
                .seen
                .reports
                .get(target)
                .is_some_and(|r| r.role == Role::Standby);
            is_standby && self.position(target).is_none() && self.now.0 < election.began.0 + LEASE_EXPIRED_MS
        })
    }

    fn choose_standby(&self, election: &Election) -> Result<(&'a Name, Lsn), Blocker> {
        let old = &self.group.primary;
        let target = election.target.as_ref();
        let is_fenced = self
            .report(old)
            .is_some_and(|report| report.role != Role::Primary);
        let is_lease_expired = self.seen.lease_age_ms >= LEASE_EXPIRED_MS;
        let is_detached = |name: &Name| self.position(name).is_some();

        if election.cause == Cause::Forced {
            let is_eligible =
                |name: &Name| target.map_or(self.replication.share_region(name, old), |t| t == name);
            let best = self.positions().filter(|(name, _)| is_eligible(name));
            let (name, position) = best
                .max_by_key(|(name, position)| (*position, Reverse(*name)))
                .ok_or(Blocker::NoCandidate)?;
            // Waiting out a lease also lets every standby that is alive report.
            let has_waited = self.now.0 >= election.began.0 + LEASE_EXPIRED_MS;
            let is_stopped = is_fenced || (is_lease_expired && self.is_quiet(name));
            return (has_waited && is_stopped)
                .then_some((name, position.lsn))
                .ok_or(Blocker::LeaseValid);
        }

        if let Some(shutdown_lsn) = election.shutdown_lsn {
            let is_eligible = |name: &Name| target.map_or(self.is_in_quorum(name), |target| target == name);
            let mut complete = self
                .positions()
                .filter(|(_, position)| position.lsn > shutdown_lsn);
            match complete.find(|(name, _)| is_eligible(name)) {
                Some((name, position)) if is_fenced || is_lease_expired => return Ok((name, position.lsn)),
                // It will restart, and can take over again.
                _ if self.seen.reports.contains_key(old) => return Err(Blocker::FinalWalMissing),
                _ => {}
            }
        }

        self.check_quorums(is_detached)?;
        let is_cut_off = self
            .check_quorums(|name| is_detached(name) && self.is_quiet(name))
            .is_ok();
        if !(is_fenced || (is_lease_expired && is_cut_off)) {
            return Err(Blocker::LeaseValid);
        }
        // The WAL of quorum members never diverges below an acknowledged commit, so the longest has them all.
        let candidates = self.positions().filter(|(name, _)| self.is_in_quorum(name));
        let best =
            candidates.max_by_key(|(name, position)| (position.lsn, Some(*name) == target, Reverse(*name)));
        best.map(|(name, position)| (name, position.lsn))
            .ok_or(Blocker::NoCandidate)
    }

    /// Whether these members have seen every acknowledged commit, and the primary can commit nothing without them.
    fn check_quorums(&self, is_present: impl Fn(&Name) -> bool) -> Result<(), Blocker> {
        let may_lose = self.replication.durability_for(&self.group.primary) == Durability::Async;
        for quorum in &self.replication.quorums {
            if quorum.standbys.is_empty() || !(quorum.synchronous || may_lose) {
                return Err(Blocker::NoSynchronousStandby);
            }
            if !quorum.is_blocked_by(&is_present) {
                let missing = quorum.standbys.iter().filter(|name| !is_present(name));
                return Err(Blocker::StandbysMissing(missing.cloned().collect()));
            }
        }
        Ok(())
    }

    fn promote(&self, candidate: &Name, position: Lsn) -> Transition {
        // A member with more WAL has diverged, and joins the quorum only after its rewind.
        let followers = self.positions().filter(|(name, theirs)| {
            *name != candidate && theirs.lsn <= position && self.replication.share_region(name, candidate)
        });
        let standbys: BTreeSet<Name> = followers.map(|(name, _)| name.clone()).collect();
        let is_async = self.replication.durability_for(candidate) == Durability::Async;
        Transition::Promote {
            candidate: candidate.clone(),
            position,
            quorum: Quorum {
                synchronous: !is_async && !standbys.is_empty(),
                standbys,
            },
        }
    }

    /// A candidate is being promoted.
    fn finish(&self, election: &Election, candidate: &Name) -> Decision {
        let replication = self.replication;
        let abandon = || Decision::Commit(Transition::Elect(election.clone()));
        let report = match self.report(candidate) {
            Some(report) if report.promotion_failed => return abandon(),
            Some(report) if report.role == Role::Primary => report,
            None if self.seen.leader_age_ms >= LEASE_EXPIRED_MS => return abandon(),
            _ => return Decision::Wait(Blocker::Promoting(candidate.clone())),
        };
        let wanted = replication.wanted_quorum();
        let needs_standby = replication.durability_for(candidate) == Durability::Strict
            && election.cause != Cause::Forced
            && replication.quorums.iter().any(|quorum| quorum.synchronous)
            && wanted.standbys.is_empty();
        if !needs_standby && report.quorum_revision == Some(replication.quorum_revision) {
            return Decision::Commit(Transition::Open {
                timeline: report.timeline,
            });
        }
        match self.next_quorum(candidate, report) {
            quorum if quorum != wanted => Decision::Commit(Transition::ChangeQuorum(quorum)),
            _ if needs_standby => Decision::Wait(Blocker::NeedsStandby(candidate.clone())),
            _ => Decision::Wait(Blocker::Promoting(candidate.clone())),
        }
    }

    /// A member's report, if it is of the current epoch.
    fn report(&self, name: &Name) -> Option<&'a Report> {
        let report = self.seen.reports.get(name);
        report.filter(|report| report.epoch == self.replication.epoch)
    }

    fn position(&self, name: &Name) -> Option<Position> {
        self.report(name)
            .filter(|report| report.role == Role::Standby)?
            .position
    }

    /// The positions of all members but the old primary.
    fn positions(&self) -> impl Iterator<Item = (&'a Name, Position)> {
        let names = self.group.members.iter().map(|member| &member.name);
        let standbys = names.filter(|name| **name != self.group.primary);
        standbys.filter_map(|name| Some((name, self.position(name)?)))
    }

    /// Whether any lease that the primary got from this standby has expired.
    fn is_quiet(&self, name: &Name) -> bool {
        self.report(name)
            .is_some_and(|report| report.quiet_ms >= LEASE_EXPIRED_MS)
    }

    fn is_in_quorum(&self, name: &Name) -> bool {
        let mut quorums = self.replication.quorums.iter();
        quorums.any(|quorum| quorum.standbys.contains(name))
    }
}

fn is_stalled(status: Option<&StandbyStatus>) -> bool {
    status.is_none_or(|status| status.stalled_ms >= STALLED_MAX_MS)
}

/// Stricter than not being stalled, so that a slow standby does not join and leave by turns.
pub(super) fn is_current(status: &StandbyStatus) -> bool {
    status.streaming && status.stalled_ms < STALLED_MAX_MS / 2
}
