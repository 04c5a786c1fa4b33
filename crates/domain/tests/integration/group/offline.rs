//! Tests offline sites. Such a site is a group and its services, which keep working while cut off from the registry.

use reeve_domain::access::principal;
use reeve_domain::access::role::{Role, Scope};
use reeve_domain::group::offline::{self, LIMIT_MS_MAX, Set, Site};
use reeve_domain::{Command, Stamp};

use crate::fixture::{TestCluster, name};

pub fn set(group: &str, limit_ms: u64, services: &[&str]) -> Command {
    let services = services.iter().map(|service| name(service)).collect();
    Command::SetOfflineLimit(Set { group: name(group), site: Some(Site { limit_ms, services }) })
}

#[test]
fn only_the_members_and_services_of_a_site_get_longer_certificates() {
    let mut world = TestCluster::hospital();
    let cluster = world.state.cluster.name.clone();
    let id = |who: &str| format!("spiffe://{cluster}/{who}");
    principal::admit(&mut world.state, Stamp(1), &id("svc/ward"), Role::Service, Scope::Fleet);
    for (command, expected) in [
        (set("mars-1", 1_000, &[]), "mars-1"),
        (set("vn-1", 999, &[]), "between 1 s and 30 days"),
        (set("vn-1", LIMIT_MS_MAX + 1, &[]), "between 1 s and 30 days"),
        (set("vn-1", 1_000, &["typo"]), "service typo is not enrolled"),
    ] {
        let refusal = world.propose(command).outcome.unwrap_err().to_string();
        assert!(refusal.contains(expected), "{refusal}");
    }
    world.propose(set("vn-1", 5_000, &["ward"])).outcome.unwrap();
    let revision = world.state.revision;
    world.propose(set("vn-1", 5_000, &["ward"])).outcome.unwrap();
    assert_eq!(world.state.revision, revision);
    let extra = |world: &TestCluster| {
        ["agent/vn-1", "agent/eu-1", "svc/ward", "svc/vn-1"]
            .map(|who| offline::extra_lifetime_ms(&world.state, &id(who)))
    };
    assert_eq!(extra(&world), [10_000, 0, 10_000, 0]);
    world.propose(set("eu-1", 7_000, &["ward"])).outcome.unwrap();
    assert_eq!(extra(&world), [10_000, 14_000, 14_000, 0]);
    let off = Set { group: name("eu-1"), site: None };
    world.propose(Command::SetOfflineLimit(off)).outcome.unwrap();
    assert_eq!(extra(&world), [10_000, 0, 10_000, 0]);
}
