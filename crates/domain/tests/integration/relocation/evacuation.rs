//! Tests draining a group, recovering a lost group, and giving up a tenant of a lost group.

use reeve_domain::backup::Command as Backup;
use reeve_domain::backup::deleted::give_up::GiveUp;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::group::replication::commands::{Action, Manage};
use reeve_domain::group::{self, ReportMember};
use reeve_domain::machine::operation::{Goal, Outcome, Status};
use reeve_domain::relocation::evacuation::{
    self, Advance, Cancel, Evacuation, Method, NOT_IN_ARCHIVE, Plan, Progress, Recovery, Start,
};
use reeve_domain::relocation::{Command as Relocation, whole_server};
use reeve_domain::{Actor, Command, OperationId, Refusal, Stamp};

use crate::backup::fixture::{HOUR, LOADED_VERSION, announce, assert_refused, tenant};
use crate::backup::wal_archive::{archiving, report, send};
use crate::fixture::{TestCluster, name};
use crate::group::taken_over::mark_taken_over;

/// A cluster whose group vn-1 is lost and fenced. vn-1 has the tenants cho-ray (1) and bach-mai (2), and a WAL archive
/// that reaches the present. vn-2 is empty.
pub fn lost() -> TestCluster {
    let mut world = archiving();
    world.back_up(1);
    lose(&mut world);
    world
}

fn lose(world: &mut TestCluster) {
    world.now += HOUR;
    let archived = report(world, "vn-1", &[(0, world.now)]);
    send(world, archived);
    fence(world, "vn-1");
}

fn fence(world: &mut TestCluster, group: &str) {
    world.propose(Command::FenceGroup { group: name(group) }).outcome.unwrap();
}

pub fn recovery(method: Method, time_ms: Option<u64>) -> Plan {
    Plan::Recover(Recovery { to: name("vn-2"), method, micros: time_ms.map(|ms| ms as i64 * 1_000) })
}

fn drain(to: &str) -> Plan {
    Plan::Drain { to: Some(name(to)) }
}

pub fn start(world: &mut TestCluster, plan: Plan, tenants: &[u64]) -> Result<(), Refusal> {
    world.backup(Relocation::Evacuate(Start {
        options: None,
        measured_bytes: Default::default(),
        accept_differences: Accept::Nothing,
        group: name("vn-1"),
        plan,
        tenants: tenants.iter().map(|number| tenant(*number)).collect(),
    }))
}

fn cancel(world: &mut TestCluster) -> Result<(), Refusal> {
    world.backup(Relocation::CancelEvacuation(Cancel { group: name("vn-1") }))
}

pub fn current(world: &TestCluster) -> &Evacuation {
    evacuation::get(&world.state, &name("vn-1")).unwrap()
}

/// Runs the leader's controller, and returns the operations that are then running.
pub fn advance(world: &mut TestCluster) -> Vec<OperationId> {
    while let Some(group) = evacuation::due(&world.state).pop() {
        let operation = world.next_operation();
        let command = Command::Relocation(Relocation::AdvanceEvacuation(Advance { group, operation }));
        world.propose_as(Actor::Controller, command).outcome.unwrap();
    }
    let entries = world.state.evacuations.values().flat_map(|e| &e.tenants);
    let running = entries.filter(|entry| entry.progress == Progress::Running);
    let listings = world.state.evacuations.values().filter(|e| e.ended.is_none());
    let listings = listings.filter_map(|e| e.listing_operation.clone());
    running.filter_map(|entry| entry.operation.clone()).chain(listings).collect()
}

/// Lets every step succeed. Returns a line for each tenant, with its slug, its method and its outcome.
pub fn finish(world: &mut TestCluster) -> Vec<String> {
    while let Some(operation) = advance(world).pop() {
        world.finish(&operation);
    }
    assert!(current(world).ended.is_some());
    let line = |entry: &evacuation::Entry| {
        let outcome = match &entry.progress {
            Progress::Refused(refusal) => refusal.to_string(),
            Progress::Failed { reason, .. } => format!("Failed {reason}"),
            other => format!("{other:?}"),
        };
        format!("{} {:?} {outcome}", entry.slug, entry.method)
    };
    current(world).tenants.iter().map(line).collect()
}

fn group_of(world: &TestCluster, number: u64) -> &str {
    world.state.tenants[&tenant(number)].placement.group.as_str()
}

fn set_up(world: &mut TestCluster, agent: &str, is_up: bool) {
    let mut facts = world.state.groups[&name(agent)].members[0].facts.clone();
    facts.postgres_up = is_up;
    let agent = name(agent);
    world.propose(Command::ReportMember(ReportMember { agent, facts })).outcome.unwrap();
}

#[test]
fn a_drain_moves_one_tenant_at_a_time_and_goes_on_after_a_failure() {
    let mut world = archiving();
    assert_refused(cancel(&mut world), "drains or recovers");
    start(&mut world, drain("vn-2"), &[]).unwrap();
    let revision = world.state.revision;
    start(&mut world, drain("vn-2"), &[]).unwrap();
    assert_eq!(world.state.revision, revision);
    assert_refused(start(&mut world, drain("eu"), &[]), "reeve group progress vn-1");
    let [first] = advance(&mut world).try_into().unwrap();
    world.fail_at(&first, Goal::LoadDatabase, "NO_SPACE");
    assert_eq!(finish(&mut world), ["bach-mai Move Failed NO_SPACE", "cho-ray Move Done"]);

    start(&mut world, drain("eu"), &[]).unwrap();
    assert!(finish(&mut world)[0].contains("does not allow"));
    start(&mut world, drain("vn"), &[]).unwrap();
    assert_eq!(finish(&mut world), ["bach-mai Move Done"]);
    start(&mut world, drain("vn"), &[]).unwrap();
    assert!(finish(&mut world).is_empty());
}

#[test]
fn drains_move_tenants_to_an_external_group_and_back_even_if_its_agent_changes() {
    let mut world = crate::backup::fixture::cluster();
    for agent in ["rds-1", "rds-2"] {
        world.add_external(agent, "rds", "vn");
        announce(&mut world, agent);
    }
    let ca = |world: &TestCluster| {
        let resolution = reeve_domain::tenant::resolve::of(&world.state, &world.state.tenants[&tenant(2)]);
        assert!(resolution.serves());
        resolution.trust.pem(&world.state).to_owned()
    };
    start(&mut world, drain("vn"), &[]).unwrap();
    let [first] = advance(&mut world).try_into().unwrap();
    world.run_until(&first, Goal::LoadDatabase);
    let switchover = Command::ManageReplication(Manage {
        group: name("rds"),
        action: Action::Switchover { target: name("rds-2") },
        reason: String::new(),
    });
    world.propose(switchover).outcome.unwrap();
    let report = world.step_report(&first, Outcome::Done).unwrap();
    assert_eq!(report.agent, name("rds-2"));
    assert_eq!(finish(&mut world), ["bach-mai Move Done", "cho-ray Move Done"]);
    assert_eq!(ca(&world), crate::fixture::external::PROVIDER_CA);

    let back = Relocation::Evacuate(Start {
        options: None,
        measured_bytes: Default::default(),
        accept_differences: Accept::Nothing,
        group: name("rds"),
        plan: drain("vn"),
        tenants: Default::default(),
    });
    let uncordon = Command::CordonGroup { group: name("vn-1"), cordoned: false };
    world.propose(uncordon).outcome.unwrap();
    world.backup(back).unwrap();
    while let Some(operation) = advance(&mut world).pop() {
        assert_eq!(world.finish(&operation), Status::Done);
    }
    assert_eq!(world.state.databases_in(&name("rds")), 0);
    assert_eq!(ca(&world), "root");
}

#[test]
fn a_cancelled_drain_finishes_only_the_move_that_has_started() {
    let mut world = archiving();
    start(&mut world, drain("vn-2"), &[]).unwrap();
    advance(&mut world);
    cancel(&mut world).unwrap();
    cancel(&mut world).unwrap();
    assert_eq!(finish(&mut world), ["bach-mai Move Done", "cho-ray Move Waiting"]);
}

#[test]
fn a_recovery_replaces_the_drain_of_a_group_that_was_lost() {
    let mut world = archiving();
    start(&mut world, drain("vn-2"), &[]).unwrap();
    advance(&mut world);
    assert_refused(start(&mut world, recovery(Method::Server, None), &[]), "drain or recovery");
    lose(&mut world);
    start(&mut world, recovery(Method::Server, None), &[]).unwrap();
    assert_eq!(finish(&mut world), ["bach-mai Archive Done", "cho-ray Archive Done"]);
}

#[test]
fn recovery_into_an_empty_group_restores_the_entire_server() {
    let mut world = lost();
    start(&mut world, recovery(Method::Server, None), &[]).unwrap();
    let preview = evacuation::preview(&world.state, Stamp(world.now), &name("vn-1")).unwrap();
    assert!(preview.tenants.iter().all(|e| e.progress == Progress::Waiting && e.to.is_some()));
    let [first] = advance(&mut world).try_into().unwrap();
    assert_eq!(whole_server::tenants(&world.state, &name("vn-1")).count(), 2);
    let fits = group::check_fits(&world.state, &world.state.tenants[&tenant(1)], &name("vn-2"));
    assert!(fits.unwrap_err().contains("taking over"));
    assert_refused(give_up(&mut world, 1), "being recovered");

    world.run_until(&first, Goal::ReplaceServer);
    assert_refused(cancel(&mut world), "being replaced");
    // PostgreSQL restarts on the target, so the target's agent reports it as down.
    set_up(&mut world, "vn-2", false);
    world.run_until(&first, Goal::AdoptDatabase);
    assert_eq!(advance(&mut world), [first]);
    set_up(&mut world, "vn-2", true);
    assert_refused(cancel(&mut world), "restored already");
    let [_, second] = advance(&mut world).try_into().unwrap();
    assert!(world.op(&second).is_running(Goal::AdoptDatabase));
    assert_eq!(finish(&mut world), ["bach-mai Server Done", "cho-ray Server Done"]);
    assert!(current(&world).tenants.iter().all(|entry| entry.data_time.is_some()));
    let recovered = &world.state.tenants[&tenant(1)];
    assert!(recovered.has_database());
    assert_eq!((group_of(&world, 1), recovered.schema.applied), ("vn-2", LOADED_VERSION));
}

#[test]
fn tenants_are_recovered_one_by_one_if_the_target_server_cannot_be_replaced() {
    type Setup = fn(&mut TestCluster);
    let cases: [(&str, &[u64], Setup); 7] = [
        ("only some tenants", &[1, 1], |_| {}),
        ("is not empty", &[], |world| {
            world.create(7, "hue", "vn", None);
        }),
        ("has standbys", &[], |world| {
            let group = world.state.groups.get_mut(&name("vn-2")).unwrap();
            let mut standby = group.members[0].clone();
            standby.name = name("vn-3");
            group.members.push(standby);
        }),
        ("restore_server", &[], |world| {
            let group = world.state.groups.get_mut(&name("vn-2")).unwrap();
            group.members[0].facts.steps.remove("restore_server");
        }),
        ("group vn-1 was taken over", &[], |world| mark_taken_over(world, "vn-1")),
        ("group vn-2 was taken over", &[], |world| mark_taken_over(world, "vn-2")),
        ("has run this server before", &[], |world| {
            let archived = report(world, "vn-2", &[]);
            send(world, archived);
        }),
    ];
    for (why, tenants, setup) in cases {
        let mut world = lost();
        setup(&mut world);
        start(&mut world, recovery(Method::Server, None), tenants).unwrap();
        let found = current(&world).why_not_server.clone().unwrap_or_default();
        assert!(found.contains(why), "{why}: {found}");
        assert_eq!(finish(&mut world).last().unwrap(), "cho-ray Archive Done", "{why}");
    }

    let mut world = archiving();
    world.back_up(1);
    assert_refused(start(&mut world, recovery(Method::Server, None), &[]), "reeve group fence vn-1");
    fence(&mut world, "vn-1");
    assert_refused(start(&mut world, recovery(Method::Server, Some(5)), &[]), "has no WAL archive");
    start(&mut world, recovery(Method::Server, None), &[]).unwrap();
    let outcomes = finish(&mut world);
    assert!(
        outcomes[0].contains("no verified backup") && outcomes[1] == "cho-ray Backup Done",
        "{outcomes:?}"
    );
}

#[test]
fn a_recovery_time_must_be_in_the_archive_and_after_the_tenant_joined_the_group() {
    for method in [Method::Server, Method::Archive] {
        let mut world = archiving();
        let time = world.now + HOUR;
        world.now += 2 * HOUR;
        world.state.groups.get_mut(&name("vn-2")).unwrap().fenced = true;
        world.create(7, "late", "vn", None);
        world.finish(&OperationId::from_random(7));
        world.state.groups.get_mut(&name("vn-2")).unwrap().fenced = false;
        lose(&mut world);
        let end = world.now;
        world.now += 2 * HOUR;
        let mut older = world.state.clone();
        older.cluster.version = reeve_domain::cluster::version::RELEASE_0_2;
        let newest = std::mem::replace(&mut world.state, older);
        let late = recovery(method, Some(end + HOUR));
        assert_refused(start(&mut world, late.clone(), &[]), "not in the WAL archive");
        // Release 0.3 and later accept a time beyond the last reported end of the archive, because more WAL may have
        // been archived after that report.
        world.state = newest.clone();
        start(&mut world, late, &[]).unwrap();
        world.state = newest;
        for (plan, why) in [
            (recovery(method, Some(end + 9 * HOUR)), "in the future"),
            (recovery(Method::Backup, Some(time)), "needs the WAL archive"),
        ] {
            assert_refused(start(&mut world, plan, &[]), why);
        }
        start(&mut world, recovery(method, Some(time)), &[]).unwrap();
        let outcomes = finish(&mut world);
        assert_eq!(outcomes[1], format!("cho-ray {method:?} Done"));
        assert!(outcomes[2].contains("without --time"), "{outcomes:?}");
        assert!(
            world.catalog(1).replaced.is_some(),
            "the recovery must record that the database was replaced"
        );
    }
}

#[test]
fn a_tenant_that_is_missing_from_the_archive_is_restored_from_its_backup() {
    let mut world = lost();
    start(&mut world, recovery(Method::Server, None), &[]).unwrap();
    for _ in 0..2 {
        let [operation] = advance(&mut world).try_into().unwrap();
        world.fail_at(&operation, Goal::AdoptDatabase, NOT_IN_ARCHIVE);
    }
    assert_eq!(finish(&mut world), ["bach-mai Server Failed NOT_IN_ARCHIVE", "cho-ray Backup Done"]);
    assert_eq!((group_of(&world, 1), group_of(&world, 2)), ("vn-2", "vn-1"));
}

#[test]
fn tenants_stay_on_the_lost_group_if_the_recovery_ends_before_the_target_server_is_replaced() {
    type Ending = fn(&mut TestCluster, &OperationId);
    let endings: [Ending; 3] = [
        |world, first| world.fail_at(first, Goal::RestoreServer, "WAL_MISSING"),
        |world, first| world.fail_at(first, Goal::ReplaceServer, "SERVER_NOT_EMPTY"),
        |world, _| cancel(world).unwrap(),
    ];
    for end in endings {
        let mut world = lost();
        start(&mut world, recovery(Method::Server, None), &[]).unwrap();
        let [first] = advance(&mut world).try_into().unwrap();
        end(&mut world, &first);
        assert_eq!(finish(&mut world)[1], "cho-ray Server Waiting");
        assert_eq!(world.state.databases_in(&name("vn-2")), 0);
        start(&mut world, recovery(Method::Server, None), &[]).unwrap();
        assert_eq!(finish(&mut world), ["bach-mai Server Done", "cho-ray Server Done"]);
    }
}

#[test]
fn a_stuck_server_replacement_blocks_the_recovery_until_the_target_group_is_fenced() {
    let mut world = lost();
    start(&mut world, recovery(Method::Server, None), &[]).unwrap();
    let [first] = advance(&mut world).try_into().unwrap();
    world.run_until(&first, Goal::ReplaceServer);
    while let Some(report) = world.step_report(&first, Outcome::Retry) {
        world.propose_report(report).outcome.unwrap();
    }
    assert_eq!(world.op(&first).status, Status::Stuck);
    assert_eq!(advance(&mut world), [first]);
    fence(&mut world, "vn-2");
    assert_eq!(finish(&mut world), ["bach-mai Server Failed ", "cho-ray Server Waiting"]);
}

fn give_up(world: &mut TestCluster, number: u64) -> Result<OperationId, Refusal> {
    let confirm = world.slug(number);
    world.start(|operation| {
        Backup::GiveUp(GiveUp { tenant: tenant(number), operation, etag: String::new(), confirm })
    })
}

#[test]
fn giving_up_a_tenant_requires_a_fenced_group_and_frees_the_tenants_name() {
    let mut world = archiving();
    world.back_up(1);
    assert_refused(give_up(&mut world, 1), "reeve group fence vn-1");
    fence(&mut world, "vn-1");
    world.hold(1, true);
    assert_refused(give_up(&mut world, 1), "legal hold");
    world.hold(1, false);
    let waiting = world.start_delete(2, true).unwrap();
    for number in [1, 2] {
        let operation = give_up(&mut world, number).unwrap();
        assert_eq!(world.op(&operation).status, Status::Done);
    }
    assert!(world.op(&waiting).has_ended());
    assert_eq!(world.state.databases_in(&name("vn-1")), 0);

    announce(&mut world, "vn-2");
    world.create(7, "bach-mai", "vn", None);
    assert_eq!(group_of(&world, 7), "vn-2");
    let undelete = world.start_undelete(1, 8).unwrap();
    assert_eq!(world.finish(&undelete), Status::Done);
}
