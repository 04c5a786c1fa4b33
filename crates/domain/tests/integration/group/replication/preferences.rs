//! Tests how the members' zones and priorities affect the quorum and elections.

use reeve_domain::group::replication::Cause;
use reeve_domain::group::replication::commands::{Action, switchover_target};

use super::fixture::{Scenario, failover};
use super::planner::{check, electing};
use crate::fixture::name;

impl Scenario {
    /// Sets the zones of `a`, `b` and `c`.
    fn zones(&mut self, zones: &str) -> &mut Scenario {
        for (member, zone) in self.group.members.iter_mut().zip(zones.split(' ')) {
            member.zone = Some(name(zone));
        }
        self
    }

    fn priority(&mut self, member: &str, priority: u8) -> &mut Scenario {
        let mut members = self.group.members.iter_mut();
        members.find(|m| m.name == name(member)).unwrap().priority = Some(priority);
        self
    }
}

#[test]
fn the_quorum_prefers_standbys_that_may_be_promoted_and_are_in_another_zone() {
    #[rustfmt::skip]
    check(Scenario::new, &[
        ("three zones", |s| s.zones("x y z").primary("a", "b c"), "healthy"),
        ("one zone", |s| s.zones("x x x").primary("a", "b c"), "healthy"),
        ("two zones", |s| s.zones("x x y").primary("a", "b c"), "quorum c"),
        ("the standby in the other zone stalls", |s| s.zones("x x y").want("c").primary("a", "b"), "quorum b"),
        ("a standby with priority 0 leaves the quorum", |s| s.priority("c", 0).primary("a", "b c"), "quorum b"),
        (
            "a standby with priority 0 is better than no standby",
            |s| s.priority("c", 0).want("b").primary("a", "c"),
            "quorum c",
        ),
        (
            "no election begins if every standby has priority 0",
            |s| s.priority("b", 0).priority("c", 0).expire().quiet("b", 5).quiet("c", 5),
            "NeverPromoted",
        ),
    ]);
}

#[test]
fn a_priority_decides_only_between_standbys_that_have_every_commit() {
    #[rustfmt::skip]
    check(|| electing(Cause::PrimaryStopped, None, None), &[
        ("equal WAL", |s| s.priority("c", 90).stopped("a").standby("b", 5).standby("c", 5), "promote c with b"),
        (
            "the preferred standby has less WAL",
            |s| s.priority("c", 90).stopped("a").standby("b", 6).standby("c", 5),
            "promote b with c",
        ),
        ("b has priority 0", |s| s.priority("b", 0).stopped("a").standby("b", 5).standby("c", 5), "promote c with b"),
        (
            "b has priority 0 and the most WAL",
            |s| s.priority("b", 0).stopped("a").standby("b", 6).standby("c", 5),
            "NeverPromoted",
        ),
        (
            "the old primary has as much WAL as b, which has priority 0",
            |s| s.priority("b", 0).standby("a", 6).standby("b", 6).standby("c", 5),
            "promote a with b c",
        ),
        (
            "a forced failover skips b, which has priority 0",
            |s| s.priority("b", 0).must(failover(None, true)).expire().quiet("b", 6).quiet("c", 5),
            "promote c with async ",
        ),
    ]);
    #[rustfmt::skip]
    check(|| electing(Cause::PrimaryStopped, None, Some(4)), &[
        ("a clean stop", |s| s.priority("c", 90).stopped("a").standby("b", 5).standby("c", 5), "promote c with b"),
        (
            "a clean stop, and b has priority 0",
            |s| s.priority("b", 0).stopped("a").standby("b", 5).standby("c", 5),
            "promote c with b",
        ),
    ]);
}

#[test]
fn a_switchover_follows_the_priorities() {
    let target = |s: &mut Scenario| switchover_target(&s.group, &s.replication, &s.seen, None).ok();
    let mut scenario = Scenario::new();
    assert_eq!(target(scenario.primary("a", "b c").priority("c", 51)), Some(name("c")));
    assert_eq!(target(scenario.priority("c", 0)), Some(name("b")));
    assert_eq!(target(scenario.priority("b", 0)), None);
    for action in [Action::Switchover { target: name("b") }, failover(Some("b"), true)] {
        let refusal = scenario.order(action).unwrap_err().to_string();
        assert!(refusal.contains("b is never promoted"), "{refusal}");
    }
}
