//! Tests the replication commands that an operator can send, and the reasons for refusing them.

use reeve_domain::group::replication::commands::{Action, switchover_target};
use reeve_domain::group::replication::{Cause, Durability, Phase};

use super::fixture::{Scenario, failover, quorum};
use crate::fixture::name;

type Change = fn(&mut Scenario) -> &mut Scenario;

#[test]
fn a_refused_command_gives_its_reason() {
    let switchover = |target| Action::Switchover { target: name(target) };
    let remove = |member| Action::RemoveMember(name(member));
    let electing: Change = |s| s.elect(Cause::Manual, None, None);
    #[rustfmt::skip]
    let cases: [(Change, Action, &str); 13] = [
        (|s| s, switchover("a"), "a is the primary"),
        (|s| s, switchover("x"), "x is not a member"),
        (electing, switchover("b"), "changing its primary"),
        (|s| s.durability(Durability::Strict), switchover("r"), "r would have no standby"),
        (|s| s, failover(Some("r"), false), "accept the loss of data"),
        (|s| s.make_async(), failover(None, false), "accept the loss of data"),
        (|s| s.want(""), failover(Some("b"), false), "accept the loss of data"),
        (|s| s.must(Action::RemoveMember(name("b"))).must(Action::RemoveMember(name("c"))), failover(None, true), "name a member"),
        (|s| s, remove("a"), "a is the primary"),
        (electing, remove("b"), "changing its primary"),
        (|s| s.durability(Durability::Strict).want("b"), remove("b"), "last synchronous standby"),
        (|s| s, Action::Reinit(name("a")), "a is the primary"),
        (electing, Action::Reinit(name("b")), "changing its primary"),
    ];
    for (change, action, expected) in cases {
        let refusal = change(&mut Scenario::new()).order(action.clone()).unwrap_err();
        assert!(format!("{refusal:?}").contains(expected), "{action:?}: {refusal:?}");
    }
}

#[test]
fn a_failover_begins_an_election_in_a_new_epoch_in_any_phase() {
    let mut scenario = Scenario::new();
    for (action, cause) in
        [(failover(None, false), Cause::Manual), (failover(Some("r"), true), Cause::Forced)]
    {
        let before = scenario.group.epoch;
        let replication = &scenario.must(action).replication;
        assert!(matches!(&replication.phase, Phase::Electing(election) if election.cause == cause));
        assert!(replication.readable.is_empty() && replication.epoch > before);
    }
}

#[test]
fn the_old_quorum_stays_after_a_standby_is_removed_until_the_primary_confirms_the_new_quorum() {
    let mut scenario = Scenario::new();
    scenario.must(Action::RemoveMember(name("c")));
    assert_eq!(scenario.replication.quorums, [quorum("b c"), quorum("b")]);
    assert_eq!(scenario.replication.durability_for(&name("a")), Durability::Available);
    scenario.primary("a", "b").commit();
    assert_eq!(scenario.replication.quorums, [quorum("b")]);
}

#[test]
fn a_standby_that_is_cloned_again_serves_no_reads() {
    let mut scenario = Scenario::new();
    let replication = &scenario.must(Action::Reinit(name("b"))).replication;
    assert!(replication.reinit.contains_key(&name("b")));
    assert_eq!(replication.readable, quorum("c").standbys);
}

#[test]
fn a_switchover_goes_to_a_standby_that_has_caught_up() {
    let cases = [
        (Some("b c r"), None, Ok("b")),
        (Some("c r"), None, Ok("c")),
        (Some("b c r"), Some("r"), Ok("r")),
        (Some("r"), None, Err("no promotable local standby is streaming")),
        (Some("b"), Some("c"), Err("c does not stream")),
        (Some("b"), Some("a"), Err("a is the primary")),
        (None, None, Err("use a failover")),
    ];
    for (streaming, named, expected) in cases {
        let mut scenario = Scenario::new();
        if let Some(streaming) = streaming {
            scenario.primary("a", streaming);
        }
        let named = named.map(name);
        match (
            switchover_target(&scenario.group, &scenario.replication, &scenario.seen, named.as_ref()),
            expected,
        ) {
            (Ok(target), Ok(expected)) => assert_eq!(target, name(expected)),
            (Err(refusal), Err(expected)) => {
                assert!(format!("{refusal:?}").contains(expected), "{refusal:?}")
            }
            (found, _) => panic!("{streaming:?}, {named:?}: {found:?}"),
        }
    }
}
