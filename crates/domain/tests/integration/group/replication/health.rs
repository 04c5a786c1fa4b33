//! The planner's decisions about members that are running but unhealthy.

use reeve_domain::group::replication::commands::{Action, switchover_target};
use reeve_domain::group::replication::{Cause, Durability, Lsn, Report, Role};

use super::fixture::{Scenario, quorum};
use crate::fixture::name;

/// A description, a change to the scenario, and a prefix of the planner's expected decision.
type Case = (&'static str, fn(&mut Scenario) -> &mut Scenario, &'static str);

fn check(start: fn() -> Scenario, cases: &[Case]) {
    for (description, change, expected) in cases {
        let decision = change(&mut start()).decision();
        assert!(decision.starts_with(expected), "{description}: {decision}");
    }
}

fn running() -> Scenario {
    let mut scenario = Scenario::new();
    scenario.primary("a", "b c").standby("b", 5).standby("c", 5);
    scenario
}

#[test]
fn an_unhealthy_primary_is_replaced_only_by_a_healthy_standby() {
    #[rustfmt::skip]
    check(running, &[
        ("both standbys are healthy", |s| s.failing("a"), "elect PrimaryStopped"),
        ("one standby is healthy", |s| s.failing("a b"), "elect PrimaryStopped"),
        ("during a switchover", |s| s.switch_to("b").failing("a"), "elect PrimaryStopped"),
        ("every disk is full", |s| s.failing("a b c").without_readers(), "PrimaryUnhealthy"),
        (
            "a stopped standby may have commits that the other standby lacks",
            |s| s.failing("a").with_report("b", |r| r.role = Role::Stopped),
            "PrimaryUnhealthy",
        ),
        ("failover is paused", |s| s.failing("a").must(Action::Pause { duration_ms: 9 }), "Paused"),
    ]);
}

#[test]
fn a_strict_primary_that_is_cut_off_from_all_standbys_is_replaced() {
    let cut_off = || {
        let mut scenario = running();
        scenario.primary("a", "").without_readers();
        for member in ["b", "c"] {
            scenario.with_report(member, |report| report.quiet_ms = 60_000);
        }
        scenario
    };
    #[rustfmt::skip]
    check(cut_off, &[
        ("neither standby receives WAL", |s| s, "elect PrimaryStopped"),
        ("a slow link still carries WAL", |s| s.with_report("b", |r| r.quiet_ms = 900), "healthy"),
        ("a new primary would have no healthy standby", |s| s.failing("b"), "healthy"),
        ("the primary reaches one standby", |s| s.primary("a", "b"), "quorum b"),
        ("durability `available` needs no standby", |s| s.durability(Durability::Available), "async quorum"),
    ]);
}

#[test]
fn an_unhealthy_standby_serves_no_reads_and_stays_in_the_quorum_only_if_a_strict_group_needs_it() {
    #[rustfmt::skip]
    check(running, &[
        ("the other standby is healthy", |s| s.failing("b"), "quorum c"),
        ("no standby is healthy", |s| s.failing("b c"), "SetReadable({})"),
        (
            "durability `available` needs no standby",
            |s| s.durability(Durability::Available).failing("b c"),
            "async quorum",
        ),
        ("unhealthy standbys are not made readable again", |s| s.failing("b c").without_readers(), "healthy"),
    ]);
    let mut scenario = running();
    scenario.failing("b");
    let target = |named| switchover_target(&scenario.group, &scenario.replication, &scenario.seen, named);
    let unhealthy = name("b");
    assert_eq!(target(None), Ok(name("c")));
    assert!(target(Some(&unhealthy)).is_err());
}

#[test]
fn a_standby_that_was_promoted_by_hand_neither_wins_nor_blocks_a_safe_election() {
    let electing = || {
        let mut scenario = Scenario::new();
        scenario.elect(Cause::PrimaryStopped, None, None);
        scenario.report("a", Role::Stopped);
        scenario.standby("b", 9).standby("c", 5);
        scenario
    };
    #[rustfmt::skip]
    check(electing, &[
        ("c has all the WAL that b acknowledged", |s| s.left_history("b", 5), "promote c"),
        ("c lacks WAL that b acknowledged", |s| s.left_history("b", 6), "missing b"),
        (
            "the member whose WAL has diverged is the old primary",
            |s| s.standby("a", 9).left_history("a", 7).with_report("b", |r| r.role = Role::Stopped),
            "promote a",
        ),
    ]);
}

#[test]
fn diverged_wal_can_be_dismissed_only_for_a_current_member() {
    let mut scenario = Scenario::new();
    let dismiss = |member| Action::DismissWal { member: name(member), end: Lsn(7) };
    assert!(scenario.order(dismiss("stranger")).is_err());
    scenario.must(dismiss("a")).must(dismiss("r"));
    scenario.must(Action::RemoveMember(name("r")));
    assert_eq!(scenario.replication.dismissed_wal, [(name("a"), Lsn(7))].into());
}

impl Scenario {
    fn with_report(&mut self, member: &str, change: fn(&mut Report)) -> &mut Scenario {
        change(self.seen.reports.get_mut(&name(member)).unwrap());
        self
    }

    fn failing(&mut self, members: &str) -> &mut Scenario {
        for member in quorum(members).standbys {
            self.with_report(member.as_str(), |report| report.is_unhealthy = true);
        }
        self
    }

    /// Makes `member` report that it is unhealthy, and that its WAL diverged at `lsn`.
    fn left_history(&mut self, member: &str, lsn: u64) -> &mut Scenario {
        self.seen.reports.get_mut(&name(member)).unwrap().left_history_at = Some(Lsn(lsn));
        self.failing(member)
    }

    fn without_readers(&mut self) -> &mut Scenario {
        self.replication.readable.clear();
        self
    }
}
