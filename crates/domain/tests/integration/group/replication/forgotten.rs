//! A restored registry does not know the members that joined a group after the registry's backup was taken. These
//! tests check that the registry waits for these "forgotten" members before it elects a primary.

use reeve_domain::cluster::registry_restore::RevisionBump;
use reeve_domain::group::replication::commands::Action;
use reeve_domain::group::replication::{
    Advance, Blocker, Decision, Observation, Report, Role, Transition, advance, data_loss, members_to_await,
    plan,
};
use reeve_domain::ids::Revision;
use reeve_domain::values::Name;

use super::fixture::{Scenario, add_member};
use crate::fixture::standbys::manage;
use crate::fixture::{TestCluster, name};

/// A report from vn-1, whose last known topology included vn-2.
fn seen(role: Role) -> Observation {
    let report = Report { role, peers: [name("vn-2")].into(), ..Report::default() };
    Observation { reports: [(name("vn-1"), report)].into(), ..Observation::default() }
}

fn to_await(world: &TestCluster, role: Role) -> Vec<Name> {
    let group = &world.state.groups[&name("vn-1")];
    Vec::from_iter(members_to_await(&world.state, group, &seen(role)))
}

#[test]
fn restored_group_waits_for_a_standby_known_only_to_its_stopped_primary() {
    let mut world = TestCluster::with_regions(&["vn"]);
    assert_eq!(to_await(&world, Role::Stopped), [], "the registry was never restored");
    let (from, to) = (Revision(1), Revision(1));
    world.state.revision_bumps.push(RevisionBump { from, to });
    assert_eq!(to_await(&world, Role::Primary), [], "the primary is running, so no member is awaited");
    assert_eq!(to_await(&world, Role::Stopped), [name("vn-2")]);

    let command = Advance {
        group: name("vn-1"),
        planned_at: world.state.groups[&name("vn-1")].modified,
        transition: Transition::AwaitMembers([name("vn-2")].into()),
        unlogged_loss: None,
    };
    let (now, stopped) = (world.state.clock, seen(Role::Stopped));
    advance(&mut world.state, now, command).unwrap();
    assert_eq!(to_await(&world, Role::Stopped), []);
    let decide = |world: &TestCluster| {
        let group = &world.state.groups[&name("vn-1")];
        plan(group, &world.state.replication_of(group), &stopped, now)
    };
    let waits = Decision::Wait(Blocker::Forgotten([name("vn-2")].into()));
    assert_eq!(decide(&world), waits);

    let remove = Action::RemoveMember(name("vn-2"));
    let group = &world.state.groups[&name("vn-1")];
    for action in [remove.clone(), Action::SetDurability(None)] {
        let replication = world.state.replication_of(group);
        assert!(data_loss::consequence(group, &replication, &stopped, &action).is_some());
    }
    world.propose(manage(remove)).outcome.unwrap();
    assert_eq!(decide(&world), Decision::Healthy);
    assert_eq!(to_await(&world, Role::Stopped), [], "vn-2 was removed, so it is no longer awaited");
}

#[test]
fn the_wait_ends_when_the_forgotten_member_joins_or_the_primary_is_running() {
    let waiting = || {
        let mut scenario = Scenario::new();
        scenario.apply(Transition::AwaitMembers([name("d")].into()));
        scenario.stopped("a").stopped("b").stopped("c").stopped("r");
        assert_eq!(scenario.decision(), "d must join");
        scenario
    };
    let mut joined = waiting();
    add_member(&mut joined.group, &mut joined.replication, name("d"), "home");
    assert_eq!(joined.decision(), "waits for d");
    assert_eq!(joined.stopped("d").decision(), "elect PrimaryStopped");

    let mut running = waiting();
    running.primary("a", "b c r").commit();
    assert!(!running.replication.is_restored());
    assert_eq!(running.replication.forgotten_members().count(), 0);
}
