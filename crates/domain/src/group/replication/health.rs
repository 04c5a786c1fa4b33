//! Decides what to do about members that are running but unhealthy.

use std::collections::BTreeSet;

use super::plan::Planner;
use super::{Blocker, Cause, Decision, Durability, Phase, Report, Role};
use crate::values::Name;

/// With `Durability::Strict`, a primary is replaced if it cannot reach any standby for this long. Shorter network
/// stalls are tolerated. A long lease extends this time.
const CUT_OFF_MS: u64 = 10_000;

impl Planner<'_> {
    /// Whether to replace a primary that is running but cannot commit. An election stops the primary, so this is true
    /// only if a healthy standby can be promoted.
    pub(super) fn should_replace(&self, primary: &Report) -> bool {
        let quorum = self.replication.wanted_quorum().standbys;
        let is_standby = |name: &Name| self.report(name).is_some_and(|report| report.role == Role::Standby);
        (primary.is_unhealthy || self.is_cut_off(primary))
            && !self.replication.is_paused(self.now)
            && self.check_quorums(is_standby).is_ok()
            && quorum
                .iter()
                .any(|name| is_standby(name) && !self.is_unhealthy(name) && self.may_promote(name))
    }

    /// The decision for a primary that is not being replaced.
    pub(super) fn verdict(&self, primary: &Report) -> Decision {
        match (primary.is_unhealthy, self.replication.is_paused(self.now)) {
            (false, _) => Decision::Healthy,
            (true, true) => Decision::Wait(Blocker::Paused),
            (true, false) => Decision::Wait(Blocker::PrimaryUnhealthy),
        }
    }

    /// Whether the primary of a strict group has lost contact with all standbys in its region. Returns true only if at
    /// least two of those standbys are healthy: one to be promoted, and one to be the new primary's synchronous
    /// standby.
    fn is_cut_off(&self, primary: &Report) -> bool {
        let (replication, name) = (self.replication, &self.group.primary);
        let limit_ms = CUT_OFF_MS + replication.lease.extra_ms();
        let local = || {
            let standbys = primary.standbys.iter();
            standbys.filter(|(standby, _)| replication.share_region(standby, name))
        };
        let is_waiting = |report: &&Report| {
            report.role == Role::Standby && !report.is_unhealthy && report.quiet_ms >= limit_ms
        };
        let reports = local().filter_map(|(standby, _)| self.report(standby));
        replication.durability_for(name) == Durability::Strict
            && local().all(|(_, status)| status.stalled_ms >= limit_ms)
            && reports.filter(is_waiting).count() >= 2
    }

    pub(super) fn is_unhealthy(&self, name: &Name) -> bool {
        self.report(name).is_some_and(|report| report.is_unhealthy)
    }

    /// Removes unhealthy standbys from a quorum, because they would block clients' commits and delay an election. The
    /// exception is a strict group whose standbys are all unhealthy. Those standbys stay in the quorum, because they
    /// still hold a copy of each commit.
    pub(super) fn prefer_healthy(&self, standbys: &mut BTreeSet<Name>, durability: Durability) {
        if durability != Durability::Strict || !standbys.iter().all(|name| self.is_unhealthy(name)) {
            standbys.retain(|name| !self.is_unhealthy(name));
        }
    }

    /// Whether a member's WAL position counts in an election. The position of a diverged standby (for example, one
    /// that was promoted by hand) does not count: it may have the longest WAL and still lack commits. The old primary
    /// always counts, because it has every commit. The named target of a forced failover also counts.
    pub(super) fn has_valid_position(&self, name: &Name, report: &Report) -> bool {
        let is_forced = matches!(&self.replication.phase, Phase::Electing(election)
            if election.cause == Cause::Forced && election.target.as_ref() == Some(name));
        report.left_history_at.is_none() || *name == self.group.primary || is_forced
    }

    /// Whether this standby has diverged from the primary, but all the WAL that it acknowledged before diverging is
    /// also on another standby.
    pub(super) fn is_superseded(&self, name: &Name) -> bool {
        let members = self.replication.quorums.iter().flat_map(|quorum| &quorum.standbys);
        let reports = members.filter_map(|member| self.report(member));
        let candidates =
            reports.filter(|report| report.role == Role::Standby && report.left_history_at.is_none());
        let longest = candidates.filter_map(|report| Some(report.position?.lsn)).max();
        let left_at = self.report(name).and_then(|report| report.left_history_at);
        left_at.zip(longest).is_some_and(|(left_at, longest)| left_at <= longest)
    }
}
