//! A member that sends no heartbeats is recorded as silent, and its status is shown as unknown. A group whose primary
//! is silent gets no new tenants.

use reeve_domain::cluster::version;
use reeve_domain::group::liveness::AgentLiveness;
use reeve_domain::group::silence::{self, Detector, Report};
use reeve_domain::group::{check_fits, obstacles};
use reeve_domain::monitoring::health::{self, AgeLimits, DatabaseMeasurements, Grade};
use reeve_domain::tenant::Class;
use reeve_domain::{Actor, Command, Refusal, Stamp};

use crate::fixture::{TestCluster, name};

pub fn command(began: &[&str], ended: &[&str]) -> Command {
    Command::ReportSilence(Report {
        began: began.iter().map(|member| name(member)).collect(),
        ended: ended.iter().map(|member| name(member)).collect(),
    })
}

fn two_groups() -> TestCluster {
    let mut world = TestCluster::hospital();
    world.enrol("vn-2", "vn");
    world.up("vn-2", true);
    world
}

/// Runs the silence detector `rounds` times. In each round, the members listed in `beating` send a heartbeat.
/// Returns the members in region `vn` that are then recorded as silent.
fn watch(
    world: &mut TestCluster,
    (detector, liveness): &mut (Detector, AgentLiveness),
    beating: &[&str],
    rounds: u64,
) -> Vec<String> {
    for round in 0..rounds {
        for (agent, mut heartbeat) in world.liveness_of(beating).agents {
            heartbeat.seen = Stamp(heartbeat.seen.0 + round);
            liveness.agents.insert(agent, heartbeat);
        }
        if let Some(report) = detector.round(&world.state, liveness) {
            let applied = world.propose_as(Actor::Controller, Command::ReportSilence(report));
            applied.outcome.unwrap();
        }
    }
    let silent = world.state.silent.iter().map(ToString::to_string);
    silent.filter(|member| member.starts_with("vn")).collect()
}

#[test]
fn a_member_is_silent_from_the_twentieth_round_without_a_heartbeat_until_its_next_heartbeat() {
    let mut world = two_groups();
    world.enrol("vn-3", "vn");
    let mut leader = Default::default();
    assert_eq!(watch(&mut world, &mut leader, &["vn-1", "vn-2"], 30), [""; 0]);
    assert_eq!(watch(&mut world, &mut leader, &["vn-1"], 19), [""; 0]);
    assert_eq!(watch(&mut world, &mut leader, &["vn-1"], 1), ["vn-2"]);

    let mut next_leader = Default::default();
    assert_eq!(watch(&mut world, &mut next_leader, &[], 20), ["vn-2"]);
    assert_eq!(watch(&mut world, &mut next_leader, &[], 1), ["vn-1", "vn-2"]);
    assert_eq!(watch(&mut world, &mut next_leader, &["vn-2"], 1), ["vn-1"]);

    world.propose_as(Actor::Controller, command(&["vn-removed"], &[]));
    assert_eq!(watch(&mut world, &mut next_leader, &["vn-2"], 1), ["vn-1"]);
    assert_eq!(version::since(&command(&[], &[])), version::RELEASE_0_3);
}

#[test]
fn a_silent_group_gets_no_new_or_moved_tenant() {
    let mut world = two_groups();
    let fits = |world: &TestCluster| {
        let tenant = world.state.find_tenant("cho-ray").unwrap();
        check_fits(&world.state, tenant, &name("vn-2"))
    };
    world.propose_as(Actor::Controller, command(&["vn-2"], &[]));
    world.create(20, "second", "vn", None).outcome.unwrap();
    assert_eq!(world.state.databases_in(&name("vn-2")), 0);
    let why = "is silent: the agent of its primary sends no heartbeats";
    assert_eq!(fits(&world), Err(format!("group vn-2 {why}")));

    world.propose_as(Actor::Controller, command(&["vn-1"], &[]));
    let refused = world.create(21, "third", "vn", None).outcome;
    assert!(matches!(refused, Err(Refusal::NoCapacity { .. })), "{refused:?}");
    let region = name("vn");
    let all = obstacles(&world.state, &region, Class::Shared).map(|(_, why)| why.to_string());
    assert_eq!(all.collect::<Vec<_>>(), [why, why]);

    world.propose_as(Actor::Controller, command(&[], &["vn-2"]));
    assert_eq!(fits(&world), Ok(()));
    world.create(21, "third", "vn", None).outcome.unwrap();
    assert_eq!(world.state.databases_in(&name("vn-2")), 1);
}

#[test]
fn the_last_report_of_a_silent_member_is_not_current() {
    let mut world = two_groups();
    let liveness = world.liveness_of(&["vn-1"]);
    let now = liveness.agents[&name("vn-1")].seen;
    let is_current = |world: &TestCluster, member, after_ms| {
        silence::is_current(&world.state, &liveness, &name(member), Stamp(now.0 + after_ms))
    };
    assert!(is_current(&world, "vn-1", 10_000));
    assert!(
        !is_current(&world, "vn-1", 10_001),
        "an old heartbeat is not current, even if no leader has recorded the silence"
    );
    assert!(!is_current(&world, "vn-2", 0), "no heartbeat has arrived");

    let stats = DatabaseMeasurements { at: now, tried: Some(now), ..Default::default() };
    let grades = |world: &TestCluster| {
        let tenant = world.state.find_tenant("cho-ray").unwrap();
        let limits = AgeLimits { credential_ms: 0 };
        let all = health::conditions(&world.state, tenant, &liveness, Some(&stats), limits, now);
        ["serving", "ready", "load", "upkeep"].map(|name| all.iter().find(|c| c.name == name).unwrap().grade)
    };
    assert_eq!(grades(&world), [Grade::Good; 4]);
    world.propose_as(Actor::Controller, command(&["vn-1"], &[]));
    assert!(!is_current(&world, "vn-1", 0));
    assert_eq!(grades(&world), [Grade::Unknown; 4]);
}
