//! Tests that residency, a change of the allowed regions and an erasure know every group that has held a tenant's rows.

use reeve_domain::backup::restore::Import;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::{Command as Backup, store};
use reeve_domain::cluster::version::{RELEASE_0_3, RELEASE_0_4, RaiseVersion};
use reeve_domain::compliance::Outcome::{Failed, NotChecked, Passed};
use reeve_domain::machine::operation::{Goal, Outcome, Report, Status, Timeout};
use reeve_domain::relocation::online::Options;
use reeve_domain::relocation::{Command as Relocation, move_tenant};
use reeve_domain::tenant::erasure::receipt::{self, Fate};
use reeve_domain::tenant::limits::Set;
use reeve_domain::tenant::location_history::{self, Backfill};
use reeve_domain::{Actor, Command, OperationId, Refusal, Stamp, Versions};

use super::erase::{delete, run};
use crate::backup::fixture::{DAY, HOUR, assert_refused, cluster, folder_store, tenant};
use crate::backup::wal_archive::{report, send};
use crate::compliance::expect;
use crate::fixture::{TestCluster, name};
use crate::group::usage::{set, unchanged};
use crate::relocation::online::order;

fn allow(world: &mut TestCluster, regions: &[&str]) -> Result<(), Refusal> {
    set(world, Set { regions: Some(regions.iter().copied().map(name).collect()), ..unchanged(1) })
}

/// Tenant 1 is on vn-1 and allows region `eu`, which archives WAL.
fn two_regions() -> TestCluster {
    let mut world = cluster();
    world.backup(Backup::AddStore(store::Add { pitr_days: Some(7), ..folder_store("eu", "eu") })).unwrap();
    allow(&mut world, &["vn", "eu"]).unwrap();
    world
}

/// Starts a move of tenant 1 to eu-1, and runs it until this step is open.
fn move_until(world: &mut TestCluster, goal: Goal) -> OperationId {
    let start = |operation| {
        Relocation::Move(move_tenant::Start {
            to: Some(name("eu-1")),
            ..order(operation, Options::default())
        })
    };
    let moving = world.start(start).unwrap();
    world.run_until(&moving, goal);
    moving
}

fn cancel_move_at(world: &mut TestCluster, goal: Goal) -> OperationId {
    let moving = move_until(world, goal);
    world.cancel(&moving).outcome.unwrap();
    assert_eq!(world.finish(&moving), Status::Undone);
    moving
}

fn archive_from(world: &mut TestCluster, from: u64) {
    let listed = report(world, "eu-1", &[(from, world.now)]);
    send(world, listed);
}

fn groups(world: &TestCluster, number: u64) -> String {
    let visits = location_history::of(&world.state, &tenant(number), Stamp(world.now));
    let mut names: Vec<&str> = visits.iter().map(|visit| visit.group.as_str()).collect();
    names.sort_unstable();
    names.join(" ")
}

fn fate(world: &TestCluster, number: u64, subject: &str) -> Option<Fate> {
    let erasure = &world.state.erasures[&tenant(number)];
    let entries = receipt::of(&world.state, erasure, &Default::default(), None, Stamp(world.now));
    entries.iter().find(|entry| entry.subject.starts_with(subject)).map(|entry| entry.fate)
}

fn raise(world: &mut TestCluster) {
    let known = world.state.nodes.keys().map(|id| (*id, Versions::KNOWN)).collect();
    let command = RaiseVersion { to: RELEASE_0_4, known };
    world.propose_as(Actor::Controller, Command::RaiseVersion(command)).outcome.unwrap();
}

#[test]
fn a_target_is_recorded_before_its_load_and_no_earlier() {
    let mut world = two_regions();
    cancel_move_at(&mut world, Goal::TakeBackup);
    assert_eq!(groups(&world, 1), "vn-1");
    move_until(&mut world, Goal::LoadDatabase);
    world.state.operations.clear();
    assert_eq!(groups(&world, 1), "eu-1 vn-1");
}

#[test]
fn a_cancelled_move_keeps_its_region_in_use_until_the_wal_has_expired() {
    let mut world = two_regions();
    cancel_move_at(&mut world, Goal::FollowChanges);
    let cancelled = world.now;
    assert_refused(allow(&mut world, &["vn"]), "in the WAL on eu-1 (eu)");
    let mut forced = world.clone();
    std::sync::Arc::make_mut(&mut forced.state.tenants[&tenant(1)]).regions = vec![name("vn")];
    expect(&forced, "residency", Failed, "former server eu-1 is in region eu");

    world.now += 3 * DAY;
    archive_from(&mut world, cancelled);
    assert_refused(allow(&mut world, &["vn"]), "the WAL archive of group eu-1");
    archive_from(&mut world, cancelled + DAY + HOUR);
    allow(&mut world, &["vn"]).unwrap();
    expect(&world, "residency", Passed, "recycled WAL files on the former group eu-1");
}

#[test]
fn a_copy_that_is_left_on_a_fenced_target_keeps_its_region_in_use() {
    let mut world = two_regions();
    let moving = move_until(&mut world, Goal::LoadDatabase);
    world.cancel(&moving).outcome.unwrap();
    world.propose(Command::FenceGroup { group: name("eu-1") }).outcome.unwrap();
    while let Some(report) = world.step_report(&moving, Outcome::Done) {
        if report.agent == name("eu-1") {
            let Report { operation, step, attempt, direction, .. } = report;
            let timeout = Timeout { operation, step, attempt, direction };
            world.propose_as(Actor::Controller, Command::TimeoutStep(timeout)).outcome.unwrap();
        } else {
            world.propose_report(report).outcome.unwrap();
        }
    }
    world.now += 3 * DAY;
    assert_refused(allow(&mut world, &["vn"]), "on eu-1 (eu)");
}

#[test]
fn an_erasure_covers_the_target_of_a_failed_move_even_after_an_undelete() {
    let mut world = two_regions();
    archive_from(&mut world, 0);
    let moving = move_until(&mut world, Goal::LoadDatabase);
    world.fail_at(&moving, Goal::LoadDatabase, "LOAD_FAILED");
    delete(&mut world, 1, false);
    let undelete = world.start_undelete(1, 7).unwrap();
    assert_eq!(world.finish(&undelete), Status::Done);
    assert_eq!(groups(&world, 7), "eu-1 vn-1");
    delete(&mut world, 7, false);
    run(&mut world, 7);
    assert!(matches!(fate(&world, 7, "databases on group eu-1"), Some(Fate::Gone(Some(_)))));
    assert!(matches!(fate(&world, 7, "WAL archive eu-1"), Some(Fate::Remains(Some(_)))));
}

#[test]
fn a_failed_import_is_erased_from_its_group() {
    let mut world = two_regions();
    archive_from(&mut world, 0);
    let import = Import {
        create: world.order(9, "imported", "eu", None),
        schema_version: None,
        accept_differences: Accept::Nothing,
        follow: None,
        rehearsal: false,
    };
    world.backup(Backup::Import(Box::new(import))).unwrap();
    world.fail_at(&OperationId::from_random(9), Goal::LoadDatabase, "LOAD_FAILED");
    run(&mut world, 9);
    assert!(matches!(fate(&world, 9, "databases on group eu-1"), Some(Fate::Gone(Some(_)))));
    assert!(matches!(fate(&world, 9, "WAL archive eu-1"), Some(Fate::Remains(Some(_)))));
}

#[test]
fn the_upgrade_finds_a_move_that_release_0_3_forgot_and_corrects_the_receipt() {
    let mut world = two_regions();
    (world.state.cluster.version, world.state.location_history) = (RELEASE_0_3, Default::default());
    archive_from(&mut world, 0);
    cancel_move_at(&mut world, Goal::LoadDatabase);
    delete(&mut world, 1, false);
    run(&mut world, 1);
    assert!(world.state.location_history.is_empty());
    assert_eq!(fate(&world, 1, "WAL archive eu-1"), None);

    raise(&mut world);
    assert_eq!(fate(&world, 1, "databases on group eu-1"), Some(Fate::NotChecked));
    assert!(matches!(fate(&world, 1, "WAL archive eu-1"), Some(Fate::Remains(Some(_)))));
    run(&mut world, 1);
    assert!(matches!(fate(&world, 1, "databases on group eu-1"), Some(Fate::Gone(Some(_)))));
}

#[test]
fn residency_is_not_checked_until_the_archived_operations_are_added() {
    let mut world = two_regions();
    world.state.cluster.version = RELEASE_0_3;
    let moving = cancel_move_at(&mut world, Goal::LoadDatabase);
    let archived = world.state.operations.remove(&moving).unwrap();
    raise(&mut world);
    world.state.location_history.unread_until = Some(world.state.revision);
    assert_eq!(groups(&world, 1), "vn-1");
    expect(&world, "residency", NotChecked, "before the upgrade");

    let command = Backfill { visits: location_history::visits_of(&world.state, &archived), is_last: true };
    world.propose_as(Actor::Controller, Command::Backup(Backup::BackfillLocations(command))).outcome.unwrap();
    assert_eq!(groups(&world, 1), "eu-1 vn-1");
    expect(&world, "residency", Passed, "allowed regions");
}
