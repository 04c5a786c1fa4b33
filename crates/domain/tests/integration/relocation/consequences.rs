//! Tests that no move changes the major version or gives up point-in-time recovery, unless the operator allows it.

use reeve_domain::backup::Command as Backup;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::cluster::version::RELEASE_0_3;
use reeve_domain::group::ReportMember;
use reeve_domain::group::updates::software::Software;
use reeve_domain::machine::operation::Status;
use reeve_domain::relocation::evacuation::{self, Plan};
use reeve_domain::relocation::move_tenant;
use reeve_domain::relocation::online::{self, Options};
use reeve_domain::relocation::upgrade::Upgrade;
use reeve_domain::{Command, OperationId, Refusal};

use super::evacuation::{finish, start};
use super::online::order;
use crate::backup::fixture::{announce, assert_refused};
use crate::backup::wal_archive::archiving;
use crate::fixture::{TestCluster, name};

fn offline(allow_major_upgrade: bool, allow_no_pitr: bool) -> Options {
    Options { offline: true, allow_major_upgrade, allow_no_pitr, ..Options::default() }
}

fn evacuate(plan: Plan, options: Options) -> Backup {
    Backup::Evacuate(evacuation::Start {
        group: name("vn-1"),
        plan,
        accept_differences: Accept::Nothing,
        tenants: Vec::new(),
        options: Some(options),
        measured_bytes: Default::default(),
    })
}

pub fn golden_commands() -> [(&'static str, Command); 3] {
    let moving = order(OperationId::from_random(2), offline(true, true));
    [
        ("Backup.Move.allow", Command::Backup(Backup::Move(moving.clone()))),
        ("Backup.PlanMove.allow", Command::Backup(Backup::PlanMove(moving))),
        ("Backup.Evacuate.allow", Command::Backup(evacuate(Plan::Drain { to: None }, offline(true, true)))),
    ]
}

/// Tenants 1 and 2 are on vn-1, which runs PostgreSQL 15 and archives WAL. vn-2 is empty.
fn with_target(version: &str, pgbackrest_error: &str) -> TestCluster {
    let mut world = archiving();
    for (agent, version, error) in [("vn-1", "15.18", ""), ("vn-2", version, pgbackrest_error)] {
        let agent = name(agent);
        let mut facts = world.state.groups[&agent].members[0].facts.clone();
        facts.postgres_version = version.to_owned();
        facts.software = Some(Software { pgbackrest_error: error.to_owned(), ..Software::default() });
        world.say(Command::ReportMember(ReportMember { agent, facts })).outcome.unwrap();
    }
    world
}

fn start_move(world: &mut TestCluster, to: &str, options: Options) -> Result<OperationId, Refusal> {
    world.start(|operation| {
        Backup::Move(move_tenant::Start { to: Some(name(to)), ..order(operation, options) })
    })
}

#[test]
fn a_move_needs_an_option_for_each_consequence() {
    for to in ["vn-2", "vn"] {
        let mut world = with_target("18.1", "no pgBackRest");
        assert_refused(start_move(&mut world, to, offline(false, true)), "from PostgreSQL 15 to 18");
        assert_refused(start_move(&mut world, to, offline(true, false)), "--allow-no-pitr");
        let moving = start_move(&mut world, to, offline(true, true)).unwrap();
        assert_eq!(world.finish(&moving), Status::Done);
    }
}

#[test]
fn a_drain_leaves_tenants_where_they_are_until_the_operator_allows_the_consequence() {
    for (version, error, flag, options) in [
        ("18.1", "", "--allow-major-upgrade", offline(true, false)),
        ("15.18", "no pgBackRest", "--allow-no-pitr", offline(false, true)),
    ] {
        let mut world = with_target(version, error);
        start(&mut world, Plan::Drain { to: None }, &[]).unwrap();
        let lines = finish(&mut world);
        assert!(lines.len() == 2 && lines.iter().all(|line| line.contains(flag)), "{lines:?}");
        world.backup(evacuate(Plan::Drain { to: None }, options)).unwrap();
        assert_eq!(finish(&mut world), ["bach-mai Move Done", "cho-ray Move Done"]);
    }
}

#[test]
fn an_upgrade_implies_the_major_version_but_not_the_loss_of_recovery() {
    let mut world = with_target("18.1", "no pgBackRest");
    let plan = Plan::Upgrade(Upgrade { to: name("vn-2"), wave_size: 4, trial_only: false });
    assert_refused(world.backup(evacuate(plan.clone(), offline(false, false))), "--allow-no-pitr");
    world.backup(evacuate(plan, offline(false, true))).unwrap();
    assert_eq!(finish(&mut world), ["bach-mai Move Done", "cho-ray Move Done"]);
}

#[test]
fn a_target_without_consequences_comes_first_even_if_they_are_allowed() {
    let mut world = with_target("18.1", "");
    world.enrol("vn-3", "vn");
    world.up("vn-3", true);
    announce(&mut world, "vn-3");
    let moving = start_move(&mut world, "vn", offline(true, true)).unwrap();
    assert_eq!(online::groups(world.op(&moving)).unwrap().1, &name("vn-3"));
}

#[test]
fn a_cluster_with_nodes_of_release_0_3_decides_as_they_do() {
    let mut world = with_target("18.1", "no pgBackRest");
    world.state.cluster.version = RELEASE_0_3;
    assert_refused(start_move(&mut world, "vn-2", offline(true, false)), "needs cluster version 12");
    start_move(&mut world, "vn-2", offline(false, false)).unwrap();
}
