//! Tests that a recovery takes each tenant's newest state, going by what the replay of each WAL archive finds.

use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::{Point, Source};
use reeve_domain::cluster::registry_restore::ownership::{self, Takeover};
use reeve_domain::cluster::registry_restore::recovery_store::{self, Inventory};
use reeve_domain::machine::operation::{Goal, Outcome, Report, Status, StepResult, Task};
use reeve_domain::relocation::evacuation::{self, Method, Plan, Recovery, Start};
use reeve_domain::relocation::unknown_databases::Listed;
use reeve_domain::relocation::{Command as Relocation, move_tenant, survey};
use reeve_domain::{BackupId, Command, OperationId, Stamp, tenant::Status as TenantStatus};

use super::evacuation::{advance, current, finish};
use crate::backup::fixture::{HOUR, announce, tenant};
use crate::backup::wal_archive::{archiving, report, send};
use crate::cluster::registry_restore::agent_records::merged;
use crate::fixture::{TestCluster, name};
use crate::gold;

/// What cho-ray (tenant 1) looks like at the end of an archive. bach-mai (2) is always whole in the archive of vn-1.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Found {
    Whole,
    Empty,
    Departing,
    Left,
}

/// Both groups report an archive that reaches far into the future, so that a recovery that trusted them would fail.
fn running() -> TestCluster {
    let mut world = archiving();
    world.now += HOUR;
    for group in ["vn-1", "vn-2"] {
        let archived = report(&world, group, &[(0, world.now + 99 * HOUR)]);
        send(&mut world, archived);
    }
    world
}

fn lose_both(world: &mut TestCluster, loses_registry: bool) {
    world.now += HOUR;
    if loses_registry {
        world.state = merged(&world.state, Vec::new()).0;
    }
    for group in ["vn-1", "vn-2"] {
        world.propose(Command::FenceGroup { group: name(group) }).outcome.unwrap();
    }
    add_target(world, "vn-3");
}

fn add_target(world: &mut TestCluster, group: &str) {
    world.enrol(group, "vn");
    world.up(group, true);
    announce(world, group);
    let facts = &mut world.state.groups.get_mut(&name(group)).unwrap().members[0].facts;
    facts.steps.insert(survey::CAPABILITY.to_owned());
}

fn start(world: &mut TestCluster, lost: &str, to: &str) {
    let command = Start {
        group: name(lost),
        plan: Plan::Recover(Recovery { to: name(to), method: Method::Server, micros: None }),
        accept_differences: Accept::Nothing,
        tenants: Vec::new(),
        options: None,
        measured_bytes: Default::default(),
    };
    world.backup(Relocation::Evacuate(command)).unwrap();
}

/// The group whose archive the running survey replays, and the operation.
fn replaying(world: &mut TestCluster) -> Option<(String, OperationId)> {
    advance(world);
    world.state.open_operations().find_map(|operation| match operation.task.as_deref()? {
        Task::ListArchive(listing) => Some((listing.archive.group.to_string(), operation.id.clone())),
        _ => None,
    })
}

/// Answers each replay with the end and the finding of that group. Returns the groups in the order of their replays.
fn answer(world: &mut TestCluster, archives: [(u64, Found); 2]) -> Vec<String> {
    let mut replayed = Vec::new();
    while let Some((group, operation)) = replaying(world) {
        let (end, found) = archives[usize::from(group == "vn-2")];
        let if_is = |wanted: bool| wanted.then(|| tenant(1)).into_iter();
        let listed = Listed {
            data_time: Stamp(end),
            databases: if_is(found != Found::Left).chain((group == "vn-1").then(|| tenant(2))).collect(),
            leftovers: if_is(found == Found::Left).collect(),
            slugs: Default::default(),
            empty: if_is(found == Found::Empty).collect(),
            departing: if_is(found == Found::Departing).collect(),
        };
        let result = Some(StepResult::ArchiveListed(listed));
        let report = Report { result, ..world.step_report(&operation, Outcome::Done).unwrap() };
        world.propose_report(report).outcome.unwrap();
        replayed.push(group);
    }
    replayed
}

/// Finishes the recovery of `lost`. Returns where cho-ray came from: a group's archive, or a backup's id.
fn source(world: &mut TestCluster, lost: &str) -> String {
    while let Some(operation) = advance(world).into_iter().find(|id| !world.op(id).has_ended()) {
        assert_eq!(world.finish(&operation), Status::Done);
    }
    let recovery = evacuation::get(&world.state, &name(lost)).unwrap();
    let entry = recovery.tenants.iter().find(|entry| entry.tenant == tenant(1)).unwrap();
    let Some(Task::Restore(restore)) = world.op(entry.operation.as_ref().unwrap()).task.as_deref() else {
        panic!("not a restore");
    };
    match &restore.source {
        Source::Backup { backup, .. } => backup.id.to_string(),
        Source::Archive { archive, .. } => archive.group.to_string(),
        Source::Server(server) => server.archive.group.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_backup_is_used_only_if_it_is_newer_than_the_time_that_replay_reached() {
    for is_backup_newer in [true, false] {
        let mut world = running();
        let backup = world.back_up(1).to_string();
        let taken = world.catalog(1).latest().unwrap().data_time.0;
        lose_both(&mut world, false);
        start(&mut world, "vn-1", "vn-3");
        let end = if is_backup_newer { taken - 1 } else { taken + 1 };
        assert_eq!(answer(&mut world, [(end, Found::Whole), (0, Found::Left)]), ["vn-1"]);
        assert_eq!(source(&mut world, "vn-1"), if is_backup_newer { &backup } else { "vn-1" });
        assert_eq!(current(&world).tenants[0].method, Method::Server, "bach-mai comes with the server");
    }
}

#[test]
fn a_state_with_a_survey_is_read_as_it_was_written() {
    let mut world = running();
    let archives = [(world.now, Found::Departing), (world.now, Found::Empty)];
    lose_both(&mut world, true);
    start(&mut world, "vn-1", "vn-3");
    answer(&mut world, archives);
    let store = world.state.backup_stores[&name("wal")].clone();
    ownership::take_over(&mut world.state, &store, &Takeover::Rehearsal { scratch_url: "file:///x".into() });
    let state = gold::kept("state.v13/survey", &world.state);
    assert_eq!(gold::paths(&state), gold::paths(&world.state));
    assert_eq!(state.evacuations[&name("vn-1")].survey, current(&world).survey);
    assert!(state.backup_stores[&store.name].is_read_only);
}

#[test]
fn a_restore_that_is_newer_than_the_archive_is_repeated_and_an_undo_is_reported() {
    for is_undone in [false, true] {
        let mut world = running();
        let good = world.back_up(1);
        world.now += HOUR;
        world.back_up(1);
        let end = world.now + HOUR;
        world.now += 2 * HOUR;
        let restore = world.start_restore(1, Point::Backup(good.clone())).unwrap();
        world.finish(&restore);
        if is_undone {
            let undo = world.start_undo(1).unwrap();
            world.finish(&undo);
        }
        lose_both(&mut world, true);
        start(&mut world, "vn-1", "vn-3");
        answer(&mut world, [(end, Found::Whole), (end, Found::Left)]);
        assert_eq!(source(&mut world, "vn-1"), if is_undone { "vn-1".to_owned() } else { good.to_string() });
        let mut warnings = current(&world).tenants.iter().flat_map(|entry| &entry.warnings);
        assert_eq!(warnings.any(|warning| warning.contains("did not reach the store")), is_undone);
    }
}

#[test]
fn a_move_that_the_registry_has_missed_is_found_in_the_archives() {
    // The minutes at which the archives of the source and the target end, and what they hold.
    for (source_end, target_end, expected) in [
        ((5, Found::Left), (9, Found::Whole), "vn-2"),
        ((1, Found::Whole), (9, Found::Whole), "vn-2"),
        ((9, Found::Departing), (5, Found::Whole), "vn-2"),
        ((5, Found::Departing), (9, Found::Empty), "vn-1"),
        // The move was undone, or the tenant has moved back.
        ((9, Found::Whole), (5, Found::Whole), "vn-1"),
        ((9, Found::Whole), (5, Found::Departing), "vn-1"),
    ] {
        let mut world = running();
        world.back_up(1);
        let archives = [source_end, target_end].map(|(minutes, found)| (world.now + minutes * 60_000, found));
        lose_both(&mut world, true);
        start(&mut world, "vn-1", "vn-3");
        assert_eq!(answer(&mut world, archives), ["vn-2", "vn-1"]);
        assert_eq!(source(&mut world, "vn-1"), expected, "{archives:?}");

        start(&mut world, "vn-2", "vn-3");
        answer(&mut world, archives);
        let listing = world.state.evacuations[&name("vn-2")].listing.as_ref().unwrap();
        assert!(listing.unknown.is_empty(), "{archives:?}");
    }
}

#[test]
fn a_moved_tenant_comes_from_the_moves_backup_if_its_new_archive_ends_too_early() {
    let mut world = running();
    let before = world.now;
    let order = |operation| move_tenant::Start {
        options: None,
        measured_bytes: None,
        tenant: tenant(1),
        operation,
        to: Some(name("vn-2")),
        turn: Default::default(),
        accept_differences: Accept::Nothing,
    };
    let moved = world.start(|operation| Relocation::Move(order(operation))).unwrap();
    world.finish(&moved);
    let backup = world.catalog(1).latest().unwrap().at.id.to_string();
    lose_both(&mut world, false);
    start(&mut world, "vn-2", "vn-3");
    assert_eq!(answer(&mut world, [(before, Found::Whole), (before + 1, Found::Empty)]), ["vn-2"]);
    assert_eq!(source(&mut world, "vn-2"), backup);
}

#[test]
fn an_archive_that_cannot_be_replayed_is_not_silently_replaced_by_an_older_backup() {
    let mut world = running();
    world.back_up(1);
    lose_both(&mut world, false);
    start(&mut world, "vn-1", "vn-3");
    let (_, operation) = replaying(&mut world).unwrap();
    world.fail_at(&operation, Goal::ListArchive, "WAL_MISSING");
    assert_eq!(
        finish(&mut world),
        ["bach-mai Archive Failed WAL_MISSING", "cho-ray Archive Failed WAL_MISSING"]
    );
}

#[test]
fn a_tenant_whose_deletion_was_interrupted_comes_back_suspended() {
    let mut world = running();
    world.start_delete(1, false).unwrap();
    let end = world.now;
    lose_both(&mut world, true);
    start(&mut world, "vn-1", "vn-3");
    answer(&mut world, [(end, Found::Whole), (end, Found::Left)]);
    assert_eq!(source(&mut world, "vn-1"), "vn-1");
    assert_eq!(world.state.tenants[&tenant(1)].status, TenantStatus::Suspended);
}

#[test]
fn an_interrupted_deletion_that_had_dropped_the_database_does_not_make_an_undelete_suspended() {
    let mut world = running();
    world.back_up(1);
    world.start_delete(1, false).unwrap();
    let end = world.now;
    lose_both(&mut world, true);
    start(&mut world, "vn-1", "vn-3");
    answer(&mut world, [(end, Found::Whole), (end, Found::Left)]);
    while let Some(operation) = advance(&mut world).into_iter().find(|id| !world.op(id).has_ended()) {
        if world.op(&operation).tenant == tenant(1) {
            let mut goals = world.op(&operation).steps.iter().map(|step| step.goal);
            let goal = goals.find(|goal| matches!(goal, Goal::CreateRoles | Goal::AdoptDatabase)).unwrap();
            world.fail_at(&operation, goal, reeve_domain::backup::deleted::marker::DELETED);
            break;
        }
        world.finish(&operation);
    }
    assert!(!world.state.tenants.contains_key(&tenant(1)) && !world.catalog(1).was_suspended);
}

#[test]
fn a_backup_that_was_finished_after_the_registrys_backup_is_used_and_never_cleaned_up() {
    for (is_deletion, is_found) in [(false, true), (true, true), (true, false)] {
        let mut world = running();
        world.back_up(1);
        world.now += HOUR;
        let started = if is_deletion { world.start_delete(1, false) } else { world.start_backup(1) };
        let operation = started.unwrap();
        world.run_until(&operation, Goal::TakeBackup);
        let mut finished = world.catalog(1).backups[0].clone();
        (finished.at.id, finished.data_time) = (BackupId::of(&operation), Stamp(world.now));
        if is_found {
            let store = world.state.backup_stores[&finished.at.store].clone();
            let backups = [(tenant(1), [finished.at.id.clone()].into())].into();
            let inventory = Inventory { url: store.url.clone(), backups, ..Inventory::default() };
            let unlisted = recovery_store::unlisted_backups(&world.state, &tenant(1), &inventory);
            assert_eq!(unlisted, [finished.at.id.clone()]);
            let archives = world.state.wal_archives.clone();
            recovery_store::adopt(&mut world.state, &store, None, &inventory, vec![finished.clone()]);
            world.state.wal_archives = archives;
        }
        lose_both(&mut world, true);
        start(&mut world, "vn-1", "vn-3");
        assert_eq!(world.op(&operation).status, Status::Stuck);
        assert!(world.catalog(1).incomplete.is_empty(), "{is_deletion} {is_found}");
        assert_eq!(world.catalog(1).latest() == Some(&finished), is_found);
    }
}

#[test]
fn groups_that_an_earlier_recovery_emptied_stay_retired_and_are_not_replayed_again() {
    let mut world = running();
    let archives = [(world.now, Found::Whole), (world.now, Found::Left)];
    lose_both(&mut world, true);
    for lost in ["vn-1", "vn-2"] {
        start(&mut world, lost, "vn-3");
        answer(&mut world, archives);
        source(&mut world, "vn-1");
    }
    world.state.cluster.id = "recovered once".to_owned();
    world.state = merged(&world.state, Vec::new()).0;
    assert!(["vn-1", "vn-2"].iter().all(|group| evacuation::is_recovered(&world.state, &name(group))));

    // vn-3 is lost before its first base backup.
    world.propose(Command::FenceGroup { group: name("vn-3") }).outcome.unwrap();
    add_target(&mut world, "vn-4");
    start(&mut world, "vn-3", "vn-4");
    assert_eq!(answer(&mut world, archives), [""; 0]);
    assert_eq!(source(&mut world, "vn-3"), "vn-1");
}
