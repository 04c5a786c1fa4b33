//! The planner's decisions about members that run but do not work.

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
        ("one is", |s| s.failing("a b"), "elect PrimaryStopped"),
        ("during a switchover", |s| s.switch_to("b").failing("a"), "elect PrimaryStopped"),
        ("every disk is full", |s| s.failing("a b c").without_readers(), "PrimaryUnhealthy"),
        ("commits may be on a stopped standby", |s| s.failing("a").with_report("b", |r| r.role = Role::Stopped), "PrimaryUnhealthy"),
        ("paused", |s| s.failing("a").must(Action::Pause { duration_ms: 9 }), "Paused"),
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
        ("both wait for it", |s| s, "elect PrimaryStopped"),
        ("a slow link still carries WAL", |s| s.with_report("b", |r| r.quiet_ms = 900), "healthy"),
        ("a successor would have no standby", |s| s.failing("b"), "healthy"),
        ("it reaches one", |s| s.primary("a", "b"), "quorum b"),
        ("available goes on alone", |s| s.durability(Durability::Available), "async quorum"),
    ]);
}

#[test]
fn an_unhealthy_standby_leaves_the_reads_and_unless_it_is_the_last_of_a_strict_group_the_quorum() {
    #[rustfmt::skip]
    check(running, &[
        ("another is healthy", |s| s.failing("b"), "quorum c"),
        ("none is", |s| s.failing("b c"), "SetReadable({})"),
        ("available goes on alone", |s| s.durability(Durability::Available).failing("b c"), "async quorum"),
        ("it does not return by itself", |s| s.failing("b c").without_readers(), "healthy"),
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
        ("the other has all that it acknowledged", |s| s.left_history("b", 5), "promote c"),
        ("the other has less", |s| s.left_history("b", 6), "missing b"),
        ("it was the primary", |s| s.standby("a", 9).left_history("a", 7).with_report("b", |r| r.role = Role::Stopped), "promote a"),
    ]);
}

#[test]
fn only_the_diverged_wal_of_a_member_is_dismissed() {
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

    fn left_history(&mut self, member: &str, lsn: u64) -> &mut Scenario {
        self.seen.reports.get_mut(&name(member)).unwrap().left_history_at = Some(Lsn(lsn));
        self.failing(member)
    }

    fn without_readers(&mut self) -> &mut Scenario {
        self.replication.readable.clear();
        self
    }
}
