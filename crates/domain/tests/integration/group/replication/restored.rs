//! Tests elections after a restore of the registry, and the commands that could discard committed transactions.

use reeve_domain::group::replication::commands::Action;
use reeve_domain::group::replication::{Cause, Durability, Lsn, Position, Transition, data_loss};
use reeve_domain::ids::{Epoch, Revision};

use super::fixture::{Scenario, failover};
use super::planner::check;
use crate::fixture::name;

/// The group of [`Scenario::new`] just after a restore of the registry: its epoch has jumped and its quorum is unknown.
fn restored() -> Scenario {
    let mut scenario = Scenario::new();
    scenario.group.epoch = Epoch(1_000);
    scenario.replication.forget_quorum(Revision(1));
    scenario
}

fn electing() -> Scenario {
    let mut scenario = restored();
    scenario.elect(Cause::PrimaryStopped, None, None).expire();
    scenario
}

impl Scenario {
    /// Makes `member` report as a standby that receives nothing, and whose WAL ends at `lsn` in `wal_epoch`.
    fn holds(&mut self, member: &str, wal_epoch: u64, lsn: u64) -> &mut Scenario {
        self.quiet(member, lsn);
        self.seen.reports.get_mut(&name(member)).unwrap().position =
            Some(Position { wal_epoch: Epoch(wal_epoch), lsn: Lsn(lsn) });
        self
    }

    /// Adds reports from every member except `b`. In this scenario, `b` replaced `a` as the primary in epoch 2.
    fn without_b(&mut self) -> &mut Scenario {
        self.holds("a", 1, 5).holds("c", 2, 8).holds("r", 2, 7)
    }
}

#[test]
fn the_election_begins_once_all_members_have_reported_in_any_order() {
    let members = ["a", "b", "c", "r"];
    for first in 0..members.len() {
        let mut scenario = restored();
        for (count, member) in members.iter().cycle().skip(first).take(4).enumerate() {
            assert!(scenario.decision().starts_with("waits for"), "{first}, {count}");
            scenario.stopped(member).in_epoch(member, if *member == "a" { 1 } else { 2 });
        }
        assert_eq!(scenario.decision(), "elect PrimaryStopped");
    }
    #[rustfmt::skip]
    check(restored, &[
        ("only the former primary is back", |s| s.stopped("a").expire(), "waits for b c r"),
        ("the group was strict in the backup, but may no longer be", |s| s.without_b().expire(), "waits for b"),
        (
            "the member in another region is absent",
            |s| s.stopped("a").stopped("b").stopped("c").expire(),
            "waits for r",
        ),
        ("the group is not strict", |s| s.durability(Durability::Available).without_b().expire(), "waits for b"),
        ("the primary still runs", |s| s.primary("a", "b c r"), "ConfirmQuorum"),
        (
            "the backup was taken during an election",
            |s| {
                s.elect(Cause::PrimaryLost, None, None).group.epoch = Epoch(2_000);
                s.holds("a", 1, 5).expire()
            },
            "waits for b c r",
        ),
    ]);
}

#[test]
fn the_member_with_the_newest_epoch_is_promoted_even_if_a_stale_member_has_more_wal() {
    #[rustfmt::skip]
    check(electing, &[
        ("no member has reported a WAL position", |s| s, "waits for a b c r"),
        (
            "no failover has happened since the backup",
            |s| s.holds("a", 1, 5).holds("b", 1, 5).holds("c", 1, 4).holds("r", 1, 4),
            "promote a with b c",
        ),
        (
            "a failover has happened since the backup",
            |s| s.without_b().holds("a", 1, 99).holds("b", 2, 9),
            "distrust a",
        ),
        (
            "the former primary has been marked as distrusted",
            |s| s.without_b().holds("a", 1, 99).holds("b", 2, 9).commit(),
            "promote b with c",
        ),
        (
            "pausing failover does not favour the former primary",
            |s| s.pause(600_000).without_b().holds("b", 2, 9).commit(),
            "promote b with c",
        ),
        ("one member is absent", |s| s.without_b().wait(600_000), "waits for b"),
        ("two members are absent", |s| s.without_b().silent("c").wait(600_000), "waits for b c"),
        ("an operator accepts the loss", |s| s.must(failover(None, true)).holds("a", 1, 5), "LeaseValid"),
        (
            "the loss is accepted and the lease has expired",
            |s| s.must(failover(None, true)).holds("a", 1, 5).expire().commit(),
            "promote a with async ",
        ),
    ]);
}

#[test]
fn failed_promotions_do_not_make_a_suspect_the_candidate() {
    for (suspects, expected) in [(&[][..], "promote b"), (&["b"], "promote a")] {
        let mut scenario = electing();
        scenario.replication.suspects = suspects.iter().map(|member| (name(member), Revision(1))).collect();
        let report: fn(&mut Scenario) -> &mut Scenario =
            |s| s.holds("a", 1, 5).holds("b", 1, 5).holds("c", 1, 4).holds("r", 1, 4).expire();
        for _ in 0..2 {
            report(&mut scenario).commit().gives_up("a").commit();
        }
        let decision = report(&mut scenario).decision();
        assert!(decision.starts_with(expected), "{decision}");
    }
}

#[test]
fn members_that_may_have_wal_from_another_promotion_are_cloned_again() {
    let mut scenario = electing();
    scenario.must(failover(None, true)).without_b().expire().commit().commit();
    scenario.apply(Transition::Open { timeline: 3 });
    let replication = &scenario.replication;
    assert!(!replication.is_restored());
    let abandoned = ["a", "b", "r"].map(|member| replication.abandoned_epochs_of(&name(member)));
    assert_eq!(abandoned, [vec![Epoch(1_001)], vec![Epoch(1_001)], Vec::new()]);
}

#[test]
fn a_command_that_may_discard_commits_has_a_consequence() {
    type Change = fn(&mut Scenario) -> &mut Scenario;
    let set = |durability| Action::SetDurability(Some(durability));
    let (remove, reinit) = (|m: &str| Action::RemoveMember(name(m)), |m: &str| Action::Reinit(name(m)));
    let healthy: Change = |s| s.primary("a", "b c r");
    #[rustfmt::skip]
    let cases: [(bool, Change, Action, &str); 19] = [
        (false, healthy, failover(None, false), ""),
        (false, healthy, failover(None, true), "a forced failover"),
        (false, healthy, failover(Some("r"), false), "only a synchronous standby"),
        (false, healthy, failover(Some("a"), true), ""),
        (false, |s| s.make_async(), failover(None, false), "only a synchronous standby"),
        (true, |s| s.stopped("a"), set(Durability::Available), "would resume without"),
        (true, |s| s.stopped("a"), remove("r"), "r may have commits"),
        (true, |s| s.stopped("a"), reinit("b"), "b may have commits"),
        (true, healthy, set(Durability::Available), ""),
        (false, |s| s.primary("a", "c").stopped("b").in_epoch("b", 4), reinit("b"), "b may have commits"),
        (false, healthy, remove("b"), ""),
        (false, healthy, set(Durability::Async), ""),
        (false, |s| s, remove("b"), "only other copy"),
        (false, |s| s, reinit("r"), ""),
        (false, |s| s, remove("a"), ""),
        (false, |s| s, set(Durability::Async), ""),
        (false, |s| s.make_async().durability(Durability::Strict), set(Durability::Async), "may lack its last commits"),
        (false, |s| s.make_async().pause(600_000), Action::Resume, "may lack its last commits"),
        (false, |s| s.pause(600_000), Action::Resume, ""),
    ];
    for (is_restored, change, action, expected) in cases {
        let mut scenario = if is_restored { restored() } else { Scenario::new() };
        let s = change(&mut scenario);
        match data_loss::consequence(&s.group, &s.replication, &s.seen, &action) {
            None => assert_eq!("", expected, "{action:?}"),
            Some(found) => {
                assert!(
                    !expected.is_empty() && found.description.contains(expected),
                    "{action:?}: {found:?}"
                );
            }
        }
    }

    let mut s = restored();
    let accepted = data_loss::forced(&s.replication, set(Durability::Available));
    s.must(accepted).holds("a", 1, 5).expire().commit();
    assert_eq!(s.decision(), "promote a with async ");
}
