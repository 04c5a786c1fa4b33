//! Tests which group a new tenant is placed on, and the reasons why a group cannot take a tenant.

use reeve_domain::group::{ReportMember, obstacles};
use reeve_domain::tenant::Class;
use reeve_domain::{Command, Refusal};

use crate::fixture::{TestCluster, name};

#[test]
fn a_dedicated_tenant_gets_an_empty_group_and_never_shares_it() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.enrol("vn-2", "vn");
    world.up("vn-2", true);
    world.create(1, "shared-1", "vn", None);
    let mut dedicated = world.order(2, "alone", "vn", None);
    dedicated.class = Class::Dedicated;
    assert!(world.propose(Command::CreateTenant(dedicated)).outcome.is_ok());
    let own = world.state.find_tenant("alone").unwrap().placement.group.clone();
    for serial in 3..9 {
        world.create(serial, &format!("shared-{serial}"), "vn", None);
    }
    assert_eq!(world.state.databases_in(&own), 1);
    assert!(world.state.has_dedicated(&own));
    let other = world.state.find_tenant("shared-1").unwrap().placement.group.clone();
    assert_eq!(world.state.databases_in(&other), 7);
    assert!(!world.state.has_dedicated(&other));
    assert!(!world.state.has_dedicated(&name("nowhere")));

    let mut second = world.order(9, "second", "vn", None);
    second.class = Class::Dedicated;
    let refused = world.propose(Command::CreateTenant(second)).outcome;
    assert!(matches!(refused, Err(Refusal::NoCapacity { .. })), "{refused:?}");
}

#[test]
fn each_group_reports_why_it_cannot_take_a_tenant() {
    let mut world = TestCluster::with_regions(&["vn", "eu"]);
    let obstacles_for = |world: &TestCluster, class| -> Vec<String> {
        let region = name("vn");
        let obstacles_for = obstacles(&world.state, &region, class);
        obstacles_for.map(|(group, why)| format!("{group} {why}")).collect()
    };
    let create = |world: &mut TestCluster, serial, class| {
        let mut command = world.order(serial, &format!("t-{serial}"), "vn", None);
        command.class = class;
        world.propose(Command::CreateTenant(command)).outcome
    };
    assert_eq!(obstacles_for(&world, Class::Shared), [""; 0]);
    world.enrol("vn-2", "vn");
    assert_eq!(obstacles_for(&world, Class::Shared), ["vn-2 is not ready yet"]);
    world.up("vn-2", true);
    assert!(create(&mut world, 1, Class::Dedicated).is_ok());
    assert_eq!(obstacles_for(&world, Class::Shared), ["vn-1 is dedicated to one tenant"]);
    assert!(create(&mut world, 2, Class::Shared).is_ok());
    assert_eq!(obstacles_for(&world, Class::Dedicated), ["vn-1 is not empty", "vn-2 is not empty"]);
    world.up("vn-2", false);
    let all = [
        "vn-1 is dedicated to one tenant",
        "vn-2 is down: its PostgreSQL does not answer, or takes no writes",
    ];
    assert_eq!(obstacles_for(&world, Class::Shared), all);
    assert!(create(&mut world, 3, Class::Shared).is_err(), "a tenant was placed on a group that is down");

    world.up("vn-2", true);
    let full = world.state.groups.get_mut(&name("vn-2")).unwrap();
    full.capacity = 1;
    assert_eq!(obstacles_for(&world, Class::Shared)[1], "vn-2 is full: it holds 1 databases");
    assert!(create(&mut world, 4, Class::Shared).is_err(), "a tenant was placed on a group that is full");
    world.state.groups.get_mut(&name("vn-2")).unwrap().fenced = true;
    assert_eq!(obstacles_for(&world, Class::Shared)[1], "vn-2 is fenced");
    assert!(create(&mut world, 5, Class::Shared).is_err(), "a tenant was placed on a group that is fenced");
}

#[test]
fn a_tenant_is_not_placed_on_a_group_that_cannot_use_its_migration_folder() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.enrol("vn-2", "vn");
    world.up("vn-2", true);
    let spoil = |world: &mut TestCluster, agent, channel| {
        let agent = name(agent);
        let mut facts = world.state.groups[&agent].members[0].facts.clone();
        facts.unusable_channels = [(name(channel), "version 2 is missing".to_owned())].into();
        world.propose(Command::ReportMember(ReportMember { agent, facts }));
    };
    spoil(&mut world, "vn-1", "ehr");
    spoil(&mut world, "vn-2", "lab");
    for (serial, slug) in [(1, "one"), (2, "two")] {
        world.create(serial, slug, "vn", None).outcome.unwrap();
    }
    assert_eq!(world.state.databases_in(&name("vn-2")), 2);

    spoil(&mut world, "vn-2", "ehr");
    let refused = world.create(3, "three", "vn", None).outcome.unwrap_err();
    let why = "the folder of ehr at agent vn-1: version 2 is missing";
    assert_eq!(refused, Refusal::field("schema.channel", why));
    world.up("vn-1", true);
    world.create(3, "three", "vn", None).outcome.unwrap();
}
