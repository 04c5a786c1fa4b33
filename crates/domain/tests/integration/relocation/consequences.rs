//! Tests that a move has no consequence, such as an outage or another time zone, unless the operator allows it.

use reeve_domain::backup::Command as Backup;
use reeve_domain::backup::deleted::{self, Undelete};
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::{CloneTenant, Point, Recover, placement};
use reeve_domain::cluster::version::{RELEASE_0_3, RELEASE_0_4};
use reeve_domain::consequence::Consequence;
use reeve_domain::group::ReportMember;
use reeve_domain::group::updates::software::Software;
use reeve_domain::machine::operation::{Goal, Outcome, Report, Status, StepResult};
use reeve_domain::relocation::evacuation::{self, Plan};
use reeve_domain::relocation::online::{self, Options, plan};
use reeve_domain::relocation::upgrade::Upgrade;
use reeve_domain::relocation::{Command as Relocation, consequences, move_tenant};
use reeve_domain::tenant::database_settings;
use reeve_domain::tenant::profile::semantics;
use reeve_domain::values::Slug;
use reeve_domain::{Command, OperationId, Refusal};

use super::evacuation::{finish, start};
use super::online::order;
use crate::backup::fixture::{announce, assert_refused, cluster, identity, tenant};
use crate::backup::wal_archive::archiving;
use crate::fixture::config::configure;
use crate::fixture::{TestCluster, external, name};
use crate::stream::cdc::announce_steps;

fn offline(allow_major_upgrade: bool, allow_no_pitr: bool) -> Options {
    Options { offline: true, allow_major_upgrade, allow_no_pitr, ..Options::default() }
}

fn evacuate(plan: Plan, options: Options) -> Relocation {
    Relocation::Evacuate(evacuation_order(plan, options))
}

fn evacuation_order(plan: Plan, options: Options) -> evacuation::Start {
    evacuation::Start {
        group: name("vn-1"),
        plan,
        accept_differences: Accept::Nothing,
        tenants: Vec::new(),
        options: Some(options),
        measured_bytes: Default::default(),
    }
}

pub fn golden_commands() -> [(&'static str, Command); 7] {
    let moving = order(OperationId::from_random(2), offline(true, true));
    let newer = Options { allow_other_settings: true, allow_offline: true, ..Options::default() };
    let falling_back = order(OperationId::from_random(2), newer);
    let mut facts = external::facts();
    external::server(&mut facts).settings.insert("timezone".to_owned(), "UTC".to_owned());
    [
        ("Backup.Move.allow_offline", Command::Relocation(Relocation::Move(falling_back.clone()))),
        ("Backup.PlanMove.allow_offline", Command::Relocation(Relocation::PlanMove(falling_back))),
        ("Backup.Evacuate.allow_offline", Command::Relocation(evacuate(Plan::Drain { to: None }, newer))),
        (
            "ReportMember.external_settings",
            Command::ReportMember(ReportMember { agent: name("rds-1"), facts }),
        ),
        ("Backup.Move.allow", Command::Relocation(Relocation::Move(moving.clone()))),
        ("Backup.PlanMove.allow", Command::Relocation(Relocation::PlanMove(moving))),
        (
            "Backup.Evacuate.allow",
            Command::Relocation(evacuate(Plan::Drain { to: None }, offline(true, true))),
        ),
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
        world.propose(Command::ReportMember(ReportMember { agent, facts })).outcome.unwrap();
    }
    world
}

fn start_move(world: &mut TestCluster, to: &str, options: Options) -> Result<OperationId, Refusal> {
    world.start(|operation| {
        Relocation::Move(move_tenant::Start { to: Some(name(to)), ..order(operation, options) })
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
    start_move(&mut world, "vn-2", offline(false, false)).unwrap();
}

fn lines(found: Vec<Consequence>) -> Vec<String> {
    found.iter().map(|one| format!("{} {}", one.kind.name(), one.description)).collect()
}

/// The consequences of moving cho-ray.
fn of_move(world: &TestCluster, to: &str, options: Options) -> Vec<String> {
    let order = move_tenant::Start { to: Some(name(to)), ..order(OperationId::from_random(2), options) };
    lines(consequences::of_move(&world.state, &order))
}

fn kinds(found: Vec<Consequence>) -> Vec<&'static str> {
    found.iter().map(|one| one.kind.name()).collect()
}

fn suspend(world: &mut TestCluster) {
    world.propose(Command::SuspendTenant { tenant: tenant(1), etag: String::new() }).outcome.unwrap();
}

#[test]
fn a_drain_lists_each_consequence_once_with_its_tenants_and_a_trial_has_none() {
    let world = with_target("18.1", "no pgBackRest");
    let of = |plan| consequences::of_evacuation(&world.state, &evacuation_order(plan, Options::default()));
    let drain = of(Plan::Drain { to: None });
    assert!(drain.iter().all(|one| one.description.starts_with("bach-mai, cho-ray: ")), "{drain:?}");
    assert_eq!(kinds(drain), ["no_pitr", "major_upgrade"]);
    let upgrade = |trial_only| Plan::Upgrade(Upgrade { to: name("vn-2"), wave_size: 4, trial_only });
    assert_eq!(kinds(of(upgrade(false))), ["no_pitr"]);
    assert!(of(upgrade(true)).is_empty());
}

#[test]
fn a_known_obstacle_is_a_consequence_unless_another_group_has_none_or_the_tenant_is_suspended() {
    let mut world = archiving();
    assert!(of_move(&world, "vn-2", Options::default()).is_empty());
    // This report names no capability, as an agent without online moves would.
    world.up("vn-2", true);
    let found = of_move(&world, "vn", Options::default());
    assert!(
        found.len() == 1 && found[0].starts_with("offline cho-ray: writes would be refused"),
        "{found:?}"
    );
    assert!(found[0].contains("agent vn-2"), "{found:?}");

    world.enrol("vn-3", "vn");
    world.up("vn-3", true);
    announce(&mut world, "vn-3");
    assert!(of_move(&world, "vn", Options { allow_offline: true, ..Options::default() }).is_empty());
    suspend(&mut world);
    assert!(of_move(&world, "vn-2", Options::default()).is_empty());
}

#[test]
fn an_obstacle_that_the_agent_finds_fails_the_move_unless_the_tenant_is_suspended_or_nodes_are_older() {
    type Change = fn(&mut TestCluster);
    let cases: [(Change, Status); 3] = [
        (|_| {}, Status::Undone),
        (suspend, Status::Done),
        (|world| world.state.cluster.version = RELEASE_0_4, Status::Done),
    ];
    for (change, expected) in cases {
        let mut world = archiving();
        change(&mut world);
        let id = start_move(&mut world, "vn-2", Options::default()).unwrap();
        let plan = plan::Plan { obstacles: vec!["no free slot".to_owned()], ..plan::Plan::default() };
        let report = world.step_report(&id, Outcome::Done).unwrap();
        world
            .propose_report(Report { result: Some(StepResult::MovePlanned(plan)), ..report })
            .outcome
            .unwrap();
        assert_eq!(world.finish(&id), expected);
        let ended = world.op(&id);
        assert_eq!(ended.step(Goal::FreezeWrites).is_some(), expected == Status::Done);
        assert_eq!(ended.detail.contains("needs --offline"), expected == Status::Undone);
    }
}

#[test]
fn a_setting_that_would_change_for_the_tenant_is_a_consequence() {
    let mut world = archiving();
    let spellings = "timezone=Etc/UTC datestyle=iso,mdy lc_monetary=C.UTF-8 work_mem=8MB";
    world.propose(configure("vn-2", spellings)).outcome.unwrap();
    assert!(of_move(&world, "vn-2", Options::default()).is_empty());

    world.propose(configure("vn-1", "timezone=Asia/Ho_Chi_Minh")).outcome.unwrap();
    let changed = "other_settings cho-ray: group vn-2 would change timezone from 'Asia/Ho_Chi_Minh' to 'Etc/UTC', \
         because it has an older agent";
    assert_eq!(of_move(&world, "vn-2", Options::default()), [changed]);
    assert_refused(start_move(&mut world, "vn-2", Options::default()), "--allow-other-settings");

    let before = world.state.clone();
    start_move(&mut world, "vn-2", Options { allow_other_settings: true, ..Options::default() }).unwrap();

    world.state = before;
    announce_steps(&mut world, &[database_settings::CAPABILITY]);
    world
        .state
        .database_settings
        .insert(tenant(1), [("timezone".to_owned(), "Asia/Tokyo".to_owned())].into());
    assert!(of_move(&world, "vn-2", Options::default()).is_empty());
    start_move(&mut world, "vn-2", Options::default()).unwrap();
}

#[test]
fn an_external_servers_settings_are_compared_and_unknown_ones_are_a_consequence() {
    let mut world = cluster();
    world.add_external("rds-1", "rds", "vn");
    announce(&mut world, "rds-1");
    suspend(&mut world);
    let found = of_move(&world, "rds", Options::default());
    assert!(found.len() == 1 && found[0].contains("group rds has not reported"), "{found:?}");
    for (zone, expected) in [("UTC", 0), ("Europe/Berlin", 1)] {
        let agent = name("rds-1");
        let mut facts = world.state.groups[&name("rds")].members[0].facts.clone();
        let settings = &mut external::server(&mut facts).settings;
        settings.extend(semantics::COMPARED.map(|(name, value)| (name.to_owned(), value.to_owned())));
        settings.insert("timezone".to_owned(), zone.to_owned());
        world.propose(Command::ReportMember(ReportMember { agent, facts })).outcome.unwrap();
        let found = of_move(&world, "rds", Options::default());
        assert!(found.len() == expected && found.iter().all(|one| one.contains(zone)), "{found:?}");
    }
}

#[test]
fn a_move_back_loses_writes_and_is_an_outage_unless_the_tenant_is_suspended() {
    let mut world = archiving();
    let of = |world: &TestCluster| kinds(consequences::of_move_back(&world.state, &tenant(1)));
    assert!(of(&world).is_empty());
    let moving = start_move(&mut world, "vn-2", Options::default()).unwrap();
    assert_eq!(world.finish(&moving), Status::Done);
    assert_eq!(of(&world), ["data_loss", "offline"]);
    suspend(&mut world);
    assert_eq!(of(&world), ["data_loss"]);
    world.propose(configure("vn-2", "timezone=Asia/Tokyo")).outcome.unwrap();
    assert_eq!(of(&world), ["data_loss", "other_settings"]);
}

#[test]
fn a_deletion_does_not_ask_about_the_database_that_a_move_has_left() {
    let mut world = archiving();
    for to in ["vn-2", "vn-1"] {
        let moving = start_move(&mut world, to, Options::default()).unwrap();
        assert_eq!(world.finish(&moving), Status::Done);
    }
    assert!(world.state.backups[&tenant(1)].kept.iter().any(|kept| kept.group == name("vn-1")));
    assert!(deleted::drops_replaced(&world.state, &tenant(1)).is_none());
}

#[test]
fn a_recovery_on_a_group_with_other_settings_is_a_consequence() {
    let mut world = archiving();
    let recovery =
        evacuation::Recovery { to: name("vn-2"), method: evacuation::Method::Backup, micros: None };
    let order = evacuation_order(Plan::Recover(recovery), Options::default());
    assert!(consequences::of_evacuation(&world.state, &order).is_empty());
    world.propose(configure("vn-2", "timezone=Asia/Tokyo")).outcome.unwrap();
    assert_eq!(kinds(consequences::of_evacuation(&world.state, &order)), ["other_settings"]);
}

#[test]
fn an_undeleted_tenant_returns_to_its_group_or_other_settings_are_a_consequence() {
    let mut world = archiving();
    world.propose(configure("vn-2", "timezone=Asia/Tokyo")).outcome.unwrap();
    let deletion = world.start_delete(1, false).unwrap();
    assert_eq!(world.finish(&deletion), Status::Done);
    let order = Undelete { tenant: tenant(1), identity: identity(70), accept_differences: Accept::Nothing };
    let undelete = Backup::Undelete(Box::new(order));
    assert!(placement::consequences(&world.state, &undelete).is_empty());

    let mut cordoned = world.state.clone();
    cordoned.cordoned.insert(name("vn-1"));
    assert_eq!(kinds(placement::consequences(&cordoned, &undelete)), ["other_settings"]);

    world.backup(undelete).unwrap();
    assert_eq!(world.state.tenants[&tenant(70)].placement.group, name("vn-1"));
}

#[test]
fn a_copy_or_a_recovery_keeps_the_major_version_or_says_why_not() {
    let order = CloneTenant {
        original: tenant(1),
        point: Point::Latest,
        slug: Slug::parse("copy").unwrap(),
        identity: identity(70),
        accept_differences: Accept::Nothing,
    };
    let copy = Backup::Clone(Box::new(order));
    let recovery =
        evacuation::Recovery { to: name("vn-2"), method: evacuation::Method::Backup, micros: None };
    let recovery = evacuation_order(Plan::Recover(recovery), Options::default());
    let backed_up = |version: &str| {
        let mut world = with_target(version, "");
        world.back_up(1);
        world
    };
    for version in ["14.9", "18.1"] {
        let mut world = backed_up(version);
        assert!(placement::consequences(&world.state, &copy).is_empty());
        world.backup(copy.clone()).unwrap();
        assert_eq!(world.state.tenants[&tenant(70)].placement.group, name("vn-1"));
    }

    let mut newer = backed_up("18.1");
    newer.state.cordoned.insert(name("vn-1"));
    assert_eq!(kinds(placement::consequences(&newer.state, &copy)), ["major_upgrade"]);
    assert_eq!(kinds(consequences::of_evacuation(&newer.state, &recovery)), ["major_upgrade"]);

    let mut older = backed_up("14.9");
    older.propose(Command::FenceGroup { group: name("vn-1") }).outcome.unwrap();
    assert_refused(older.backup(copy), "cannot load a dump of version 15");
    let recover = |operation| {
        Backup::Recover(Recover {
            tenant: tenant(1),
            operation,
            from: name("vn-1"),
            to: name("vn-2"),
            from_backup: true,
            accept_differences: Accept::Nothing,
        })
    };
    assert_refused(older.start(recover), "cannot load a dump of version 15");
}
