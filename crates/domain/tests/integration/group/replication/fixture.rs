//! Builds a group and its members' reports directly, so that the failover planner can be tested without a State.

use std::collections::BTreeSet;

use reeve_domain::Refusal;
use reeve_domain::group::replication::commands::{Action, Manage};
use reeve_domain::group::replication::{
    Blocker, Cause, Decision, Durability, Election, Lsn, Observation, Position, Quorum, Replication, Report,
    Role, StandbyStatus, Transition, plan,
};
use reeve_domain::group::{Facts, Group, Member, MemberStatus};
use reeve_domain::ids::{Epoch, Revision, Stamp};
use reeve_domain::tenant::Class;
use reeve_domain::values::Name;

use crate::fixture::name;

/// A group with one member, in the region `home`.
pub fn group_of(primary: &str) -> (Group, Replication) {
    let mut group = Group {
        name: name("g"),
        region: name("home"),
        class: Class::Shared,
        epoch: Epoch(1),
        fenced: false,
        primary: name(primary),
        members: Vec::new(),
        capacity: 1,
        modified: Revision(1),
    };
    let mut replication = Replication::of_single_member(&group);
    add_member(&mut group, &mut replication, name(primary), "home");
    (group, replication)
}

pub fn add_member(group: &mut Group, replication: &mut Replication, member: Name, region: &str) {
    replication.regions.insert(member.clone(), name(region));
    group.members.push(Member {
        name: member,
        status: MemberStatus::Ready,
        facts: Facts::default(),
        zone: None,
        priority: None,
    });
}

pub fn manage(
    group: &mut Group,
    replication: &mut Replication,
    action: Action,
    at: Stamp,
    revision: Revision,
) -> Result<(), Refusal> {
    let command = Manage { group: group.name.clone(), action, reason: "a test".to_owned() };
    replication.manage(group, &command, "operator", at, revision)
}

pub fn failover(target: Option<&str>, accept_data_loss: bool) -> Action {
    Action::Failover { target: target.map(name), accept_data_loss }
}

/// A quorum of these standbys. It is synchronous unless it is empty.
pub fn quorum(standbys: &str) -> Quorum {
    Quorum { standbys: standbys.split_whitespace().map(name).collect(), synchronous: !standbys.is_empty() }
}

/// A group with its replication state, its members' latest reports and the current time.
pub struct Scenario {
    pub group: Group,
    pub replication: Replication,
    pub seen: Observation,
    pub now: Stamp,
}

impl Scenario {
    /// A group with the primary `a`, the synchronous standbys `b` and `c`, and the standby `r` in another region. No
    /// member has sent a report yet.
    pub fn new() -> Scenario {
        let (mut group, mut replication) = group_of("a");
        for (member, region) in [("b", "home"), ("c", "home"), ("r", "far")] {
            add_member(&mut group, &mut replication, name(member), region);
        }
        replication.quorums = vec![quorum("b c")];
        replication.readable = quorum("b c").standbys;
        let seen = Observation { leader_age_ms: 60_000, ..Observation::default() };
        Scenario { group, replication, seen, now: Stamp(60_000) }
    }

    fn plan(&self) -> Decision {
        plan(&self.group, &self.replication, &self.seen, self.now)
    }

    /// A short description of the planner's decision.
    pub fn decision(&self) -> String {
        let list = |names: &BTreeSet<Name>| names.iter().map(Name::as_str).collect::<Vec<_>>().join(" ");
        let mode = |quorum: &Quorum| if quorum.synchronous { "" } else { "async " };
        match self.plan() {
            Decision::Healthy => "healthy".to_owned(),
            Decision::Wait(Blocker::StandbysMissing(names)) => format!("missing {}", list(&names)),
            Decision::Wait(Blocker::Restored(names)) => format!("waits for {}", list(&names)),
            Decision::Wait(Blocker::Forgotten(names)) => format!("{} must join", list(&names)),
            Decision::Commit(Transition::Distrust(names)) => format!("distrust {}", list(&names)),
            Decision::Wait(Blocker::Promoting(name)) => format!("promoting {name}"),
            Decision::Wait(Blocker::NeedsStandby(name)) => format!("{name} needs a standby"),
            Decision::Wait(blocker) => format!("{blocker:?}"),
            Decision::Commit(Transition::Elect(election)) => format!("elect {:?}", election.cause),
            Decision::Commit(Transition::Promote { candidate, quorum, .. }) => {
                format!("promote {candidate} with {}{}", mode(&quorum), list(&quorum.standbys))
            }
            Decision::Commit(Transition::ChangeQuorum(quorum)) => {
                format!("{}quorum {}", mode(&quorum), list(&quorum.standbys))
            }
            Decision::Commit(Transition::Adopt { primary, .. }) => format!("adopt {primary}"),
            Decision::Commit(transition) => format!("{transition:?}"),
        }
    }

    fn next_revision(&mut self) -> Revision {
        self.group.modified = self.group.modified.next();
        self.group.modified
    }

    pub fn apply(&mut self, transition: Transition) -> &mut Scenario {
        let revision = self.next_revision();
        self.replication.apply(&mut self.group, transition, self.now, revision);
        self
    }

    /// Applies the planner's next step.
    pub fn commit(&mut self) -> &mut Scenario {
        match self.plan() {
            Decision::Commit(transition) => self.apply(transition),
            other => panic!("nothing to commit: {other:?}"),
        }
    }

    pub fn elect(&mut self, cause: Cause, target: Option<&str>, shutdown_lsn: Option<u64>) -> &mut Scenario {
        self.apply(Transition::Elect(Election {
            cause,
            target: target.map(name),
            shutdown_lsn: shutdown_lsn.map(Lsn),
            began: self.now,
        }))
    }

    pub fn want(&mut self, standbys: &str) -> &mut Scenario {
        self.apply(Transition::ChangeQuorum(quorum(standbys)))
    }

    pub fn order(&mut self, action: Action) -> Result<(), Refusal> {
        let revision = self.next_revision();
        manage(&mut self.group, &mut self.replication, action, self.now, revision)
    }

    pub fn must(&mut self, action: Action) -> &mut Scenario {
        self.order(action).unwrap();
        self
    }

    pub fn durability(&mut self, durability: Durability) -> &mut Scenario {
        self.must(Action::SetDurability(Some(durability)))
    }

    pub fn make_async(&mut self) -> &mut Scenario {
        self.replication.quorums[0].synchronous = false;
        self.durability(Durability::Async)
    }

    pub fn switch_to(&mut self, target: &str) -> &mut Scenario {
        self.must(Action::Switchover { target: name(target) })
    }

    /// Replaces a member's report with a new report that has this role and the current epoch.
    pub fn report(&mut self, member: &str, role: Role) -> &mut Report {
        let report = self.seen.reports.entry(name(member)).or_default();
        *report = Report { epoch: self.replication.epoch, role, timeline: 1, ..Report::default() };
        report
    }

    /// Makes `member` report as a primary that has applied the registry's newest quorum. Any standby that is not
    /// listed in `streaming` is reported as stalled.
    pub fn primary(&mut self, member: &str, streaming: &str) -> &mut Scenario {
        let streaming = quorum(streaming).standbys;
        let status = |standby: &Name| StandbyStatus {
            streaming: streaming.contains(standby),
            stalled_ms: if streaming.contains(standby) { 0 } else { 60_000 },
            ..StandbyStatus::default()
        };
        let others = self.replication.regions.keys().filter(|other| other.as_str() != member);
        let standbys = others.map(|other| (other.clone(), status(other))).collect();
        let revision = self.replication.quorum_revision;
        let report = self.report(member, Role::Primary);
        (report.standbys, report.quorum_revision) = (standbys, Some(revision));
        self
    }

    /// Makes `member` report as a standby that has just received WAL up to `lsn`.
    pub fn standby(&mut self, member: &str, lsn: u64) -> &mut Scenario {
        self.report(member, Role::Standby).position = Some(Position { wal_epoch: Epoch(1), lsn: Lsn(lsn) });
        self
    }
}
