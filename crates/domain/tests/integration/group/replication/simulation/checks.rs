//! Checks the invariants that must hold in every run of the simulation.

use reeve_domain::group::replication::{Cause, Decision, Durability, Phase, Transition};

use super::HOSTS;
use super::postgres::Record;
use super::registry::member_index;
use super::world::World;

#[derive(Debug)]
#[allow(dead_code, reason = "the fields are printed")]
pub enum Violation {
    TwoWriters(usize, usize),
    LostCommit {
        commit: Commit,
        primary: usize,
    },
    /// This standby and its primary have the same timeline number, but different histories.
    TimelineReused(usize),
    NoRecovery(Decision),
}

/// A commit that a client saw succeed.
#[derive(Clone, Copy, Debug)]
pub struct Commit {
    pub at: u64,
    pub index: usize,
    pub record: Record,
    pub synchronous: bool,
}

impl Commit {
    fn is_in(&self, wal: &[Record]) -> bool {
        wal.get(self.index) == Some(&self.record)
    }
}

impl World {
    /// Checks that at most one member accepts writes.
    ///
    /// Each host has a guard that kills the primary when its lease expires. If the guard is late, the primary keeps
    /// running. Such a primary counts as a writer only if a quorum of standbys streams from it, because it cannot
    /// commit otherwise.
    pub fn check_one_writer(&self) -> Result<(), Violation> {
        let mut writers = (0..HOSTS).filter(|index| {
            self.hosts[*index].postgres.primary().is_some_and(|primary| {
                let can_commit = self.now >= self.faults.guard_late_until[*index]
                    || primary.quorums.iter().any(|quorum| primary.has_flushed(quorum, 0));
                primary.admits_tenants
                    && !primary.is_overruled
                    && can_commit
                    && self.is_postgres_running(*index)
            })
        });
        match (writers.next(), writers.next()) {
            (Some(one), Some(other)) => Err(Violation::TwoWriters(one, other)),
            _ => Ok(()),
        }
    }

    /// Checks that the primary's WAL contains every acknowledged commit.
    pub fn check_commits(&self, primary: usize) -> Result<(), Violation> {
        let postgres = &self.hosts[primary].postgres;
        let is_overruled = postgres.primary().is_some_and(|primary| primary.is_overruled);
        match self.acknowledged.iter().find(|commit| !commit.is_in(&postgres.wal)) {
            Some(commit) if !is_overruled => Err(Violation::LostCommit { commit: *commit, primary }),
            _ => Ok(()),
        }
    }

    /// Makes the checks ignore the risks that an operator has accepted.
    ///
    /// A forced failover may lose any commit, and may leave an unreachable primary running. Under asynchronous
    /// durability, a failover may lose commits that did not wait for a standby.
    pub fn excuse_accepted_loss(&mut self, transition: &Transition) {
        let (replication, old) = (&self.registry.replication, &self.registry.group.primary);
        let (Transition::Promote { candidate, .. }, Phase::Promoting { election, .. }) =
            (transition, &replication.phase)
        else {
            return;
        };
        let is_forced = election.cause == Cause::Forced;
        let is_async = replication.durability_for(old) == Durability::Async;
        let wal = &self.hosts[member_index(candidate)].postgres.wal;
        (self.acknowledged)
            .retain(|commit| commit.is_in(wal) || !(is_forced || (is_async && !commit.synchronous)));
        if let Some(primary) = self.hosts[member_index(old)].postgres.primary_mut() {
            primary.is_overruled |= is_forced;
        }
    }

    /// Whether the primary acknowledges commits, every standby streams, and every local standby is in the quorum.
    pub fn has_recovered(&self) -> bool {
        let (registry, index) = (&self.registry, self.registry.primary());
        let (replication, Some(primary)) = (&registry.replication, self.hosts[index].postgres.primary())
        else {
            return false;
        };
        let mut standbys = replication.regions.keys().filter(|name| **name != registry.group.primary);
        replication.phase == Phase::Steady
            && registry.decision == Decision::Healthy
            && self.acknowledged.last().is_some_and(|commit| commit.at == self.now)
            && primary.admits_tenants
            && replication.quorums.len() == 1
            && standbys.all(|name| {
                let is_local = replication.share_region(name, &registry.group.primary);
                primary.flushed[member_index(name)].is_some()
                    && replication.quorums[0].standbys.contains(name) == is_local
            })
    }

    /// Checks a group that has not recovered. This is a violation unless every copy of the group's data is gone.
    pub fn check_outage(&mut self) -> Result<(), Violation> {
        let members = self.registry.members();
        if self.faults.has_lost_data
            && !members.iter().any(|index| self.hosts[*index].postgres.is_consistent())
        {
            return Ok(());
        }
        self.log(format!("{:?}\n{:?}", self.registry.replication, self.registry.seen));
        Err(Violation::NoRecovery(self.registry.decision.clone()))
    }
}
