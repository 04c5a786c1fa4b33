//! Decides when a group gets a new primary. Also chooses the quorum: the standbys that acknowledge the primary's
//! commits and extend its lease.

use std::collections::BTreeSet;
use std::fmt;

use super::{
    Cause, Durability, Election, LEASE_EXPIRED_MS, LEASE_MS, Observation, Phase, Quorum, Replication, Report,
    Role, StandbyStatus, Transition,
};
use crate::group::Group;
use crate::ids::Stamp;
use crate::values::Name;

/// A standby that has been stalled for this long leaves the quorum, and clients stop reading from it.
const STALLED_MAX_MS: u64 = 2_000;
/// A switchover is cancelled when its target has received no WAL for this long. Until then, the primary keeps serving
/// clients.
const TARGET_AWAY_MAX_MS: u64 = 30_000;
/// A standby joins the quorum, or starts serving reads, only while its lag is below this.
pub(super) const CAUGHT_UP_BYTES: u64 = 16 << 20;
/// Clients stop reading from a standby that lags by more than this.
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
    /// The primary runs, but clients cannot commit, and no standby can take over.
    PrimaryUnhealthy,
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
    /// With `Durability::Strict`, clients must wait until a standby streams from the new primary.
    NeedsStandby(Name),
    /// The registry was restored from a backup, and a member knows of an election that happened after that backup.
    UnknownEpoch,
    /// The registry was restored, and these members may have commits that no other member has.
    Restored(BTreeSet<Name>),
    /// Like `Restored`, but these members joined after the registry's backup. They must join again.
    Forgotten(BTreeSet<Name>),
    /// The only members that are known to have every acknowledged commit are configured never to be promoted.
    NeverPromoted,
    /// The only members that are known to have every acknowledged commit are [suspects](super::suspect).
    Suspect,
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Blocker::PrimaryStillStreams => {
                write!(f, "the primary's agent does not report, but standbys still receive its WAL")
            }
            Blocker::PrimaryUnhealthy => {
                write!(f, "the primary is unhealthy, and no healthy standby can safely take over")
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
            Blocker::Restored(names) => {
                let names: Vec<&str> = names.iter().map(Name::as_str).collect();
                let names = names.join(", ");
                write!(f, "the registry was restored, and newer commits may exist only on {names}")
            }
            Blocker::Forgotten(names) => {
                let names: Vec<&str> = names.iter().map(Name::as_str).collect();
                let names = names.join(", ");
                write!(
                    f,
                    "newer commits may exist only on {names}, which joined after the registry's backup and must join again"
                )
            }
            Blocker::NeverPromoted => {
                write!(f, "only a standby that is never promoted is known to have every acknowledged commit")
            }
            Blocker::Suspect => {
                write!(f, "only a standby that may be damaged is known to have every acknowledged commit")
            }
            Blocker::LeaseValid => write!(f, "the old primary's lease has not expired yet"),
            Blocker::FinalWalMissing => write!(f, "no standby has reported the old primary's last WAL yet"),
            Blocker::NoCandidate => write!(f, "no standby has reported its position yet"),
            Blocker::Promoting(name) => write!(f, "{name} is being promoted"),
            Blocker::NeedsStandby(name) => {
                write!(f, "the group is strict, and no standby streams from {name} yet")
            }
            // A member reports a later epoch than the registry knows, and that epoch's primary has not reported.
            Blocker::UnknownEpoch => write!(
                f,
                "a member took part in an election that the restored registry does not know, and no newer primary reports"
            ),
        }
    }
}

/// The next step for a group.
pub fn plan(group: &Group, replication: &Replication, seen: &Observation, now: Stamp) -> Decision {
    let planner = Planner { group, replication, seen, now };
    if let Some(adoption) = planner.newer_primary() {
        return Decision::Commit(adoption);
    }
    if let Some(decision) = planner.after_restore() {
        return decision;
    }
    match &replication.phase {
        Phase::Steady => planner.supervise(None),
        Phase::Switchover { target } => planner.supervise(Some(target)),
        Phase::Electing(election) => match planner.elect(election) {
            Ok(transition) => Decision::Commit(transition),
            Err(blocker) => Decision::Wait(blocker),
        },
        Phase::Promoting { election, candidate, .. } => planner.finish(election, candidate),
    }
}

pub(super) struct Planner<'a> {
    pub group: &'a Group,
    pub replication: &'a Replication,
    pub seen: &'a Observation,
    pub now: Stamp,
}

impl<'a> Planner<'a> {
    /// Adopts a primary that reports a later epoch. This happens when the registry was restored from a backup that
    /// predates a failover.
    fn newer_primary(&self) -> Option<Transition> {
        let reports = self.seen.reports.iter();
        let (name, report) =
            reports.max_by_key(|(_, report)| (report.epoch, report.role == Role::Primary))?;
        (report.epoch > self.replication.epoch && report.role == Role::Primary)
            .then(|| Transition::Adopt { primary: name.clone(), epoch: report.epoch })
    }

    /// Plans for a group that has a primary.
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
        // The registry's leader keeps a report for the length of a default lease. With a shorter lease, the primary's
        // last report can therefore outlive the lease. Ignore such a report.
        let lease = self.replication.lease;
        let is_outdated = lease.in_force_ms < LEASE_MS && self.seen.lease_age_ms >= lease.expired_ms();
        let report = self.report(primary);
        match report.filter(|report| report.role != Role::Primary || !is_outdated) {
            Some(report) if report.role == Role::Primary && self.should_replace(report) => {
                elect(Cause::PrimaryStopped, None)
            }
            Some(report) if report.role == Role::Primary => match target {
                Some(target) if self.is_target_lost(target, report) => {
                    Decision::Commit(Transition::CancelSwitchover)
                }
                _ => self.maintain(report).map_or(self.verdict(report), Decision::Commit),
            },
            // A single member is restarted by its own agent. It needs an election only if it came back as a standby.
            report
                if self.group.members.len() == 1
                    && report.is_none_or(|report| report.role != Role::Standby) =>
            {
                Decision::Healthy
            }
            _ if self.seen.reports.values().any(|report| report.epoch > self.replication.epoch) => {
                Decision::Wait(Blocker::UnknownEpoch)
            }
            Some(report) if target.is_some() => elect(Cause::Switchover, report.shutdown_lsn),
            Some(report) => elect(Cause::PrimaryStopped, report.shutdown_lsn),
            None if self.seen.lease_age_ms < lease.expired_ms() => Decision::Healthy,
            // An election stops any primary that is still running, so start the election only if it can succeed.
            None => match self.can_replace_lost_primary() {
                Ok(()) => elect(Cause::PrimaryLost, None),
                Err(blocker) => Decision::Wait(blocker),
            },
        }
    }

    /// Whether to give up on a switchover's target. A target that is slow, or that reconnects after a stall, is kept.
    fn is_target_lost(&self, target: &Name, primary: &Report) -> bool {
        let is_catching_up = self.report(target).is_some_and(|report| {
            report.role == Role::Standby && !report.is_unhealthy && report.quiet_ms < TARGET_AWAY_MAX_MS
        });
        let status = primary.standbys.get(target);
        !is_catching_up
            && status.is_some_and(|status| !status.streaming && status.stalled_ms >= TARGET_AWAY_MAX_MS)
    }

    fn can_replace_lost_primary(&self) -> Result<(), Blocker> {
        let is_standby = |name: &Name| self.report(name).is_some_and(|report| report.role == Role::Standby);
        self.check_quorums(is_standby)?;
        let quorum = || self.replication.quorums.iter().flat_map(|quorum| &quorum.standbys);
        if !quorum().any(|name| self.group.is_promotable(name)) {
            return Err(Blocker::NeverPromoted);
        }
        if !quorum().any(|name| self.may_promote(name)) {
            return Err(Blocker::Suspect);
        }
        if self.check_quorums(|name| is_standby(name) && self.is_quiet(name)).is_err() {
            return Err(Blocker::PrimaryStillStreams);
        }
        match self.replication.is_paused(self.now) {
            true => Err(Blocker::Paused),
            false => Ok(()),
        }
    }

    /// Updates the quorum and the readable standbys to match the primary's report.
    fn maintain(&self, report: &Report) -> Option<Transition> {
        let (replication, primary) = (self.replication, &self.group.primary);
        let quorum = self.next_quorum(primary, report);
        if quorum != replication.wanted_quorum() {
            return Some(Transition::ChangeQuorum(quorum));
        }
        // A confirmed quorum allows a failover. A restored registry must first learn how long the lease really is.
        if let Some(transition) = super::lease::confirmation(replication, report) {
            return Some(transition);
        }
        // Confirm the quorum only when all of its standbys are streaming, which shows that none of them has diverged.
        // After `Transition::Adopt`, the quorum is only a guess. It may include a diverged member whose WAL is longer
        // than the primary's.
        let is_streaming = |name| report.standbys.get(name).is_some_and(|status| status.streaming);
        if replication.quorums.len() > 1
            && report.quorum_revision == Some(replication.quorum_revision)
            && quorum.standbys.iter().all(is_streaming)
        {
            return Some(Transition::ConfirmQuorum);
        }
        let readable =
            self.local_standbys(primary, report, |name, status| match replication.readable.contains(name) {
                _ if self.is_unhealthy(name) || replication.is_suspect(name) => false,
                true => !is_stalled(status) && status.replay_lag_bytes < READ_LAG_MAX_BYTES,
                false => is_current(status) && status.replay_lag_bytes < CAUGHT_UP_BYTES,
            });
        (readable != replication.readable).then_some(Transition::SetReadable(readable))
    }

    fn next_quorum(&self, primary: &Name, report: &Report) -> Quorum {
        let wanted = self.replication.wanted_quorum();
        let durability = self.replication.durability_for(primary);
        let mut standbys =
            self.local_standbys(primary, report, |name, status| match wanted.standbys.contains(name) {
                true => !is_stalled(status),
                false => is_current(status) && status.flush_lag_bytes < CAUGHT_UP_BYTES,
            });
        self.prefer_healthy(&mut standbys, durability);
        // A commit that reached only suspects would block a failover.
        if standbys.iter().any(|name| self.may_promote(name)) {
            standbys.retain(|name| !self.replication.is_suspect(name));
        }
        self.group.keep_preferred_standbys(primary, &mut standbys);
        if standbys.is_empty() && durability == Durability::Strict {
            standbys = wanted.standbys;
        }
        Quorum { synchronous: durability != Durability::Async && !standbys.is_empty(), standbys }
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

    /// Checks that the members selected by `is_present` together have every acknowledged commit, and that the primary
    /// cannot commit without them.
    pub(super) fn check_quorums(&self, is_present: impl Fn(&Name) -> bool) -> Result<(), Blocker> {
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

    /// Plans for a group whose candidate is being promoted.
    fn finish(&self, election: &Election, candidate: &Name) -> Decision {
        let replication = self.replication;
        let abandon = || Decision::Commit(Transition::Elect(election.clone()));
        let report = match self.report(candidate) {
            Some(report) if report.promotion_failed => return abandon(),
            Some(report) if report.role == Role::Primary => report,
            Some(report) if report.role != Role::Standby => return abandon(),
            None if self.seen.leader_age_ms >= LEASE_EXPIRED_MS => return abandon(),
            _ => return Decision::Wait(Blocker::Promoting(candidate.clone())),
        };
        let wanted = replication.wanted_quorum();
        let needs_standby = replication.durability_for(candidate) == Durability::Strict
            && election.cause != Cause::Forced
            && replication.quorums.iter().any(|quorum| quorum.synchronous)
            && replication.has_local_standby(candidate)
            && wanted.standbys.is_empty();
        if !needs_standby && report.quorum_revision == Some(replication.quorum_revision) {
            return Decision::Commit(Transition::Open { timeline: report.timeline });
        }
        match self.next_quorum(candidate, report) {
            quorum if quorum != wanted => Decision::Commit(Transition::ChangeQuorum(quorum)),
            _ if needs_standby => Decision::Wait(Blocker::NeedsStandby(candidate.clone())),
            _ => Decision::Wait(Blocker::Promoting(candidate.clone())),
        }
    }

    pub(super) fn may_promote(&self, name: &Name) -> bool {
        self.replication.may_promote(self.group, name)
    }

    /// A member's report, if it is from the current epoch.
    pub(super) fn report(&self, name: &Name) -> Option<&'a Report> {
        let report = self.seen.reports.get(name);
        report.filter(|report| report.epoch == self.replication.epoch)
    }

    /// Whether this standby has received no WAL for the length of a lease. A standby extends the primary's lease by
    /// receiving WAL, so every extension by this standby has then expired.
    pub(super) fn is_quiet(&self, name: &Name) -> bool {
        self.report(name).is_some_and(|report| report.quiet_ms >= self.lease_expired_ms())
    }

    /// How long after its last renewal the primary's lease has expired. If the lease was lengthened after the backup
    /// from which the registry was restored, only the members know its length.
    pub(super) fn lease_expired_ms(&self) -> u64 {
        let reports = self.seen.reports.values().filter(|_| self.replication.is_restored());
        let reported_ms = reports.map(|report| report.lease_ms).max().unwrap_or(0);
        self.replication.lease.at_least(reported_ms).expired_ms()
    }
}

fn is_stalled(status: &StandbyStatus) -> bool {
    status.stalled_ms >= STALLED_MAX_MS
}

/// Whether a standby may join the quorum. This is stricter than "not stalled", so that a slow standby does not flap.
pub(super) fn is_current(status: &StandbyStatus) -> bool {
    status.streaming && status.stalled_ms < STALLED_MAX_MS / 2
}
