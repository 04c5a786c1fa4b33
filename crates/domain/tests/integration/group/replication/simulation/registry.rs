//! A model of the registry's leader. The model calls the real failover planner.

use reeve_domain::group::Group;
use reeve_domain::group::replication::commands::Action;
use reeve_domain::group::replication::{
    Decision, LEASE_EXPIRED_MS, Observation, Phase, Replication, Report, Role, Transition, lease, plan,
};
use reeve_domain::ids::{Epoch, Revision, Stamp};
use reeve_domain::values::Name;

use super::HOSTS;
use super::postgres::Quorum;
use crate::fixture::name;
use crate::group::replication::fixture::{add_member, group_of, manage};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Steady,
    Switchover,
    Electing,
    Promoting,
}

/// The registry's answer to an agent's report.
#[derive(Clone, Debug)]
pub struct Topology {
    pub epoch: Epoch,
    pub stage: Stage,
    pub leader: Option<usize>,
    pub members: Vec<usize>,
    pub quorum: Quorum,
    pub abandoned: Vec<Epoch>,
    pub reinit: Revision,
    pub lease_ms: u64,
}

pub struct Registry {
    /// The registry's clock, in milliseconds.
    pub now: u64,
    pub group: Group,
    pub replication: Replication,
    pub seen: Observation,
    pub decision: Decision,
    revision: Revision,
    leader_since: u64,
    arrived: [u64; HOSTS],
    /// When each member last reported itself as a primary.
    renewed: [u64; HOSTS],
}

pub fn member_name(index: usize) -> Name {
    name(["a", "b", "c", "d", "e"][index])
}

pub fn member_index(name: &Name) -> usize {
    usize::from(name.as_str().as_bytes()[0] - b'a')
}

impl Topology {
    pub fn has_primary(&self) -> bool {
        matches!(self.stage, Stage::Steady | Stage::Switchover)
    }
}

impl Registry {
    pub fn new() -> Registry {
        let (group, replication) = group_of("a");
        Registry {
            now: 0,
            group,
            replication,
            seen: Observation::default(),
            decision: Decision::Healthy,
            revision: Revision(1),
            leader_since: 0,
            arrived: [0; HOSTS],
            renewed: [0; HOSTS],
        }
    }

    pub fn members(&self) -> Vec<usize> {
        self.replication.regions.keys().map(member_index).collect()
    }

    pub fn primary(&self) -> usize {
        member_index(&self.group.primary)
    }

    pub fn add_member(&mut self, index: usize, region: &str) {
        add_member(&mut self.group, &mut self.replication, member_name(index), region);
    }

    /// Simulates a change of the registry's leader. The new leader starts without any reports from agents.
    pub fn change_leader(&mut self) {
        (self.leader_since, self.seen) = (self.now, Observation::default());
    }

    pub fn manage(&mut self, action: Action) -> bool {
        let (mut group, mut replication) = (self.group.clone(), self.replication.clone());
        for member in &mut group.members {
            member.facts.steps.insert(lease::LONG_CAPABILITY.to_owned());
        }
        self.revision = self.revision.next();
        let is_done = manage(&mut group, &mut replication, action, Stamp(self.now), self.revision).is_ok();
        if is_done {
            (self.group, self.replication) = (group, replication);
        }
        is_done
    }

    /// Stores a member's report. It replaces the stored report, even if the stored report was sent later.
    pub fn note(&mut self, member: usize, report: Report) {
        self.arrived[member] = self.now;
        if report.role == Role::Primary {
            self.renewed[member] = self.now;
        }
        self.seen.reports.insert(member_name(member), report);
    }

    /// Plans one step, and commits it.
    pub fn advance(&mut self) -> Option<Transition> {
        let (now, members) = (self.now, &self.replication.regions);
        let is_fresh = |name: &Name| now - self.arrived[member_index(name)] < LEASE_EXPIRED_MS;
        (self.seen.reports).retain(|name, _| is_fresh(name) && members.contains_key(name));
        self.seen.leader_age_ms = now - self.leader_since;
        self.seen.lease_age_ms = now - self.renewed[self.primary()].max(self.leader_since);
        self.decision = plan(&self.group, &self.replication, &self.seen, Stamp(now));
        let Decision::Commit(transition) = &self.decision else {
            return None;
        };
        self.revision = self.revision.next();
        (self.replication).apply(&mut self.group, transition.clone(), Stamp(now), self.revision);
        Some(transition.clone())
    }

    pub fn topology(&self, member: usize) -> Topology {
        let (replication, quorum) = (&self.replication, self.replication.wanted_quorum());
        let mut requests = replication.reinit.iter();
        let reinit = requests.find(|(name, _)| member_index(name) == member);
        Topology {
            epoch: replication.epoch,
            stage: match replication.phase {
                Phase::Steady => Stage::Steady,
                Phase::Switchover { .. } => Stage::Switchover,
                Phase::Electing(_) => Stage::Electing,
                Phase::Promoting { .. } => Stage::Promoting,
            },
            leader: replication.leader(&self.group).map(member_index),
            members: self.members(),
            quorum: Quorum {
                standbys: quorum.standbys.iter().map(member_index).collect(),
                acks: quorum.acks(),
                synchronous: quorum.synchronous,
                revision: replication.quorum_revision.0,
            },
            abandoned: replication.abandoned_epochs(),
            reinit: reinit.map_or(Revision::default(), |(_, revision)| *revision),
            lease_ms: replication.lease.wanted_ms,
        }
    }
}
