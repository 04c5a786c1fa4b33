//! Tests recovering a lost group after the registry was restored from a backup, so that the backup store has newer
//! data than the registry. Covers databases that the registry does not know, reclaiming them as tenants, and deleted
//! tenants.

use reeve_domain::backup::Command as Backup;
use reeve_domain::backup::deleted::marker::{self, DELETED, ERASED};
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::reclaim::{self, Reclaim};
use reeve_domain::backup::wal_archive::is_read_by;
use reeve_domain::cluster::registry_restore::RevisionBump;
use reeve_domain::cluster::version::RELEASE_0_4;
use reeve_domain::machine::operation::{Direction, Goal, Outcome, Report, Status, StepResult};
use reeve_domain::monitoring::alert::Kind;
use reeve_domain::monitoring::alert_rules::groups_in_use;
use reeve_domain::relocation::evacuation::{Cancel, Method, NOT_IN_ARCHIVE, Plan, Recovery, Start};
use reeve_domain::relocation::unknown_databases::{self, Listed};
use reeve_domain::relocation::{Command as Relocation, former_slugs};
use reeve_domain::values::Slug;
use reeve_domain::{Command, OperationId, Refusal, Revision, Stamp};

use super::evacuation::{advance, current, finish, lost, recovery, start};
use crate::backup::fixture::{LOADED_VERSION, assert_refused, tenant};
use crate::backup::wal_archive::{archiving, report, send};
use crate::fixture::{TestCluster, name};

/// The tenant that the registry does not know.
const LATE: u64 = 9;

/// A cluster whose group vn-1 is lost, and whose registry was restored from a backup. Only cho-ray (tenant 1) has a
/// backup.
fn restored() -> TestCluster {
    let mut world = lost();
    world.state.revision_bumps.push(RevisionBump { from: Revision(1), to: Revision(1) });
    world.state.cluster.version = RELEASE_0_4;
    world
}

/// Adds the group vn-3, which is lost, has a WAL archive, and has no tenant in the registry.
fn lose_empty_group(world: &mut TestCluster) {
    world.enrol("vn-3", "vn");
    world.up("vn-3", true);
    let archived = report(world, "vn-3", &[(0, world.now)]);
    send(world, archived);
    world.propose(Command::FenceGroup { group: name("vn-3") }).outcome.unwrap();
}

/// Starts the recovery of vn-3, and returns the operations that then run.
fn recover_empty_group(world: &mut TestCluster, to: &str, method: Method) -> Vec<OperationId> {
    let command = Start {
        group: name("vn-3"),
        plan: Plan::Recover(Recovery { to: name(to), method, micros: None }),
        accept_differences: Accept::Nothing,
        tenants: Vec::new(),
        options: None,
        measured_bytes: Default::default(),
    };
    world.backup(Relocation::Evacuate(command)).unwrap();
    advance(world)
}

/// Starts a recovery, and makes its first operation report a listing of the WAL archive. `databases` are the tenants
/// that have a database in the archive. `leftovers` are the tenants that have only a role or a replaced database
/// there.
fn list(world: &mut TestCluster, method: Method, databases: &[u64], leftovers: &[u64]) -> OperationId {
    start(world, recovery(method, None), &[]).unwrap();
    let first = advance(world).remove(0);
    world.run_until(&first, if method == Method::Server { Goal::RestoreServer } else { Goal::ListArchive });
    report_listing(world, &first, databases, leftovers);
    first
}

fn report_listing(world: &mut TestCluster, operation: &OperationId, databases: &[u64], leftovers: &[u64]) {
    let listed = Listed {
        data_time: Stamp(world.now),
        databases: databases.iter().copied().map(tenant).collect(),
        leftovers: leftovers.iter().copied().map(tenant).collect(),
        slugs: [(tenant(LATE), Slug::parse("late").unwrap())].into(),
        empty: Default::default(),
        departing: Default::default(),
    };
    let result = Some(StepResult::ArchiveListed(listed));
    let report = Report { result, ..world.step_report(operation, Outcome::Done).unwrap() };
    world.propose_report(report).outcome.unwrap();
}

fn start_reclaim(world: &mut TestCluster, number: u64) -> Result<OperationId, Refusal> {
    start_reclaim_as(world, number, "late")
}

fn start_reclaim_as(world: &mut TestCluster, number: u64, slug: &str) -> Result<OperationId, Refusal> {
    let (group, _) = reclaim::locate(&world.state, &tenant(number), None)?;
    let mut create = world.order(number, slug, "vn", None);
    create.operation = world.next_operation();
    // A reclaim needs a known channel. The simulated agents report no migration folders, so add the channel's folder
    // here.
    let primary = &mut world.state.groups.get_mut(&name("vn-2")).unwrap().members[0];
    primary.facts.schemas.get_or_insert_default().folders.insert(create.channel.clone(), 6);
    let operation = create.operation.clone();
    world.backup(Backup::Reclaim(Box::new(Reclaim {
        create,
        group,
        accept_differences: Accept::Nothing,
    })))?;
    Ok(operation)
}

#[test]
fn a_tenant_that_was_deleted_before_the_archive_begins_is_known() {
    let mut world = restored();
    world.enrol("vn-3", "vn");
    world.up("vn-3", true);
    let archived = report(&world, "vn-3", &[(world.now, world.now)]);
    send(&mut world, archived);
    world.state.tombstones.insert(tenant(LATE), Stamp(0));
    let archive = &world.state.wal_archives[&name("vn-3")][0];
    assert!(archive.ranges()[0].from > Stamp(0));
    assert!(unknown_databases::known(&world.state, &archive.at).contains(&&tenant(LATE)));
}

#[test]
fn a_recorded_slug_guards_a_reclaim_and_warns_an_undelete() {
    let (late, other) = (Slug::parse("late").unwrap(), Slug::parse("other").unwrap());
    let mut world = restored();
    list(&mut world, Method::Server, &[1, 2, 8, LATE], &[]);
    finish(&mut world);
    for (number, slug, is_allowed) in [(LATE, &late, true), (LATE, &other, false), (8, &other, true)] {
        assert_eq!(former_slugs::check_same(&world.state, &tenant(number), slug).is_ok(), is_allowed);
    }
    let warnings = former_slugs::undelete_warnings(&world.state, &late);
    assert!(warnings[0].contains(&format!("reeve tenant reclaim {} late", tenant(LATE))), "{warnings:?}");
    assert!(warnings[1].contains(&format!("slug not recorded: {})", tenant(8))), "{warnings:?}");
    assert_eq!(former_slugs::reclaim_advice(&world.state, &other), None);

    let operation = start_reclaim(&mut world, LATE).unwrap();
    assert_eq!(world.finish(&operation), Status::Done);
    assert_eq!(former_slugs::reclaim_advice(&world.state, &late), None);
}

#[test]
fn an_unknown_database_raises_an_alert_until_it_is_reclaimed() {
    for (method, place, first_step) in
        [(Method::Server, "vn-2", Goal::AdoptDatabase), (Method::Archive, "vn-1", Goal::CreateRoles)]
    {
        let mut world = restored();
        list(&mut world, method, &[1, 2, LATE], &[]);
        let archive = &world.state.wal_archives[&name("vn-1")][0].at;
        assert_eq!(unknown_databases::known(&world.state, archive), [&tenant(1), &tenant(2)]);
        finish(&mut world);
        // A repeated recovery has no tenants, and must not forget the database.
        start(&mut world, recovery(method, None), &[]).unwrap();
        assert!(unknown_databases::is_listed(current(&world)));
        assert_eq!(world.alerting(Kind::UnknownDatabase), [place]);
        assert_refused(start_reclaim(&mut world, 8), "among the unknown databases");
        assert_refused(start_reclaim(&mut world, 1), "only a database that the registry does not know");

        let operation = start_reclaim(&mut world, LATE).unwrap();
        assert!(world.op(&operation).is_running(first_step));
        assert_eq!(marker::stores(&world.state, world.op(&operation)).len(), 1);
        assert_eq!(world.finish(&operation), Status::Done);
        let late = &world.state.tenants[&tenant(LATE)];
        assert!(late.has_database());
        assert_eq!((late.placement.group.as_str(), late.schema.applied), ("vn-2", LOADED_VERSION));
        assert!(world.alerting(Kind::UnknownDatabase).is_empty());
    }
}

#[test]
fn a_lost_group_is_retired_once_its_recovery_has_ended_and_until_it_is_unfenced() {
    let mut world = restored();
    let is_in_use = |world: &TestCluster| groups_in_use(&world.state).any(|group| group.name == name("vn-1"));
    list(&mut world, Method::Server, &[1, 2], &[]);
    assert!(is_in_use(&world));
    finish(&mut world);
    assert!(!is_in_use(&world));
    assert!(!world.alerting(Kind::IsolationAuditStale).contains(&"vn-1".to_owned()));
    world.state.groups.get_mut(&name("vn-1")).unwrap().fenced = false;
    assert!(is_in_use(&world));
}

#[test]
fn an_undone_reclaim_neither_drops_the_database_nor_records_a_deletion() {
    let mut world = restored();
    list(&mut world, Method::Server, &[1, 2, LATE], &[]);
    finish(&mut world);
    for goal in [Goal::AdoptDatabase, Goal::AddHbaRules, Goal::Audit] {
        let operation = start_reclaim(&mut world, LATE).unwrap();
        world.run_until(&operation, goal);
        world.cancel(&operation).outcome.unwrap();
        while let Some(report) = world.step_report(&operation, Outcome::Done) {
            let (step, direction) = world.op(&operation).open_step().unwrap();
            assert_eq!((step.goal, direction), (Goal::AddHbaRules, Direction::Undo));
            world.propose_report(report).outcome.unwrap();
        }
        assert_eq!(world.op(&operation).status, Status::Undone);
        assert!(!world.state.tenants.contains_key(&tenant(LATE)));
        assert!(!world.state.tombstones.contains_key(&tenant(LATE)));
        assert!(unknown_databases::is_unknown_on(&world.state, &name("vn-2"), &tenant(LATE)));
    }
}

#[test]
fn an_undone_reclaim_keeps_a_tenant_that_the_registry_knew() {
    let mut world = restored();
    // Edit a clone of the tenant. Cloning clears the cached hash, which the edit would otherwise make stale.
    let mut unfinished = world.state.tenant(&tenant(2)).unwrap().clone();
    unfinished.status = reeve_domain::tenant::Status::Provisioning;
    world.state.tenants.insert(tenant(2), unfinished.into());
    start(&mut world, recovery(Method::Archive, None), &[1]).unwrap();
    finish(&mut world);
    let first = start_reclaim(&mut world, 2).unwrap();
    world.fail_at(&first, Goal::LoadDatabase, "NO_SPACE");
    assert_eq!(world.op(&first).status, Status::Undone);
    assert_eq!(world.state.tenants[&tenant(2)].placement.group, name("vn-1"));
    let second = start_reclaim(&mut world, 2).unwrap();
    assert_eq!(world.finish(&second), Status::Done);
    assert!(world.state.tenants[&tenant(2)].has_database());
}

#[test]
fn a_tenant_stays_deleted_only_if_a_marker_or_the_archive_shows_its_deletion() {
    let cases: [(&str, &[u64], &str); 4] = [
        (DELETED, &[1], "cho-ray Server Deleted { is_erased: false }"),
        (ERASED, &[1], "cho-ray Server Deleted { is_erased: true }"),
        (NOT_IN_ARCHIVE, &[], "cho-ray Server Deleted { is_erased: false }"),
        // A leftover means that the tenant may have moved, so it does not count as deleted.
        (NOT_IN_ARCHIVE, &[1], "cho-ray Backup Done"),
    ];
    for (code, leftovers, expected) in cases {
        let mut world = restored();
        let first = list(&mut world, Method::Server, &[2], leftovers);
        world.finish(&first);
        let [second] = advance(&mut world).try_into().unwrap();
        world.fail_at(&second, Goal::AdoptDatabase, code);
        assert_eq!(finish(&mut world)[1], expected);
        if expected.contains("Deleted") {
            let advice = if code == ERASED { "an erased tenant" } else { "reeve tenant undelete" };
            assert_refused(start_reclaim(&mut world, 1), advice);
            assert!(world.alerting(Kind::RestoreFailed).is_empty());
        }
    }
}

#[test]
fn a_missing_tenant_does_not_count_as_deleted_if_the_archive_may_predate_it() {
    let mut world = restored();
    let first = list(&mut world, Method::Server, &[1], &[]);
    world.fail_at(&first, Goal::AdoptDatabase, NOT_IN_ARCHIVE);
    assert_eq!(finish(&mut world), ["bach-mai Server Failed NOT_IN_ARCHIVE", "cho-ray Server Done"]);
}

#[test]
fn a_recovery_continues_if_the_archive_cannot_be_listed() {
    let mut world = restored();
    start(&mut world, recovery(Method::Archive, None), &[1]).unwrap();
    let [operation] = advance(&mut world).try_into().unwrap();
    world.run_until(&operation, Goal::ListArchive);
    let report = world.step_report(&operation, Outcome::Failed).unwrap();
    world.propose_report(report).outcome.unwrap();
    assert_eq!(finish(&mut world), ["cho-ray Archive Done"]);
    assert!(!unknown_databases::is_listed(current(&world)));
}

#[test]
fn the_archive_of_a_group_without_known_tenants_is_listed() {
    let mut world = restored();
    lose_empty_group(&mut world);
    assert!(recover_empty_group(&mut world, "vn-2", Method::Backup).is_empty());
    // The archive is not listed in another region, because the unknown tenants might not allow their data there.
    assert!(recover_empty_group(&mut world, "eu-1", Method::Server).is_empty());

    let [cancelled] = recover_empty_group(&mut world, "vn-2", Method::Server).try_into().unwrap();
    world.backup(Relocation::CancelEvacuation(Cancel { group: name("vn-3") })).unwrap();
    assert!(advance(&mut world).is_empty());
    assert_eq!(world.op(&cancelled).status, Status::Undone);

    let [failed] = recover_empty_group(&mut world, "vn-2", Method::Server).try_into().unwrap();
    world.fail_at(&failed, Goal::ListArchive, "NO_SPACE");
    assert!(advance(&mut world).is_empty());
    assert!(!unknown_databases::is_listed(&world.state.evacuations[&name("vn-3")]));

    let [listing] = recover_empty_group(&mut world, "vn-2", Method::Server).try_into().unwrap();
    assert!(is_read_by(&world.state, &world.state.wal_archives[&name("vn-3")][0].at, &name("vn-2")));
    report_listing(&mut world, &listing, &[LATE], &[]);
    assert!(advance(&mut world).is_empty());
    assert_eq!(world.alerting(Kind::UnknownDatabase), ["vn-3"]);
    let operation = start_reclaim(&mut world, LATE).unwrap();
    assert_eq!(world.finish(&operation), Status::Done);
    assert!(world.alerting(Kind::UnknownDatabase).is_empty());
}

#[test]
fn a_tenant_that_moved_is_reclaimed_from_its_newer_database_and_keeps_its_record() {
    let mut world = restored();
    lose_empty_group(&mut world);
    let before = world.state.tenants[&tenant(2)].clone();
    // bach-mai (2) has moved to vn-3, and has no backup. LATE is in the archives of both groups.
    let first = list(&mut world, Method::Server, &[1, LATE], &[2]);
    world.fail_at(&first, Goal::AdoptDatabase, NOT_IN_ARCHIVE);
    finish(&mut world);
    let [listing] = recover_empty_group(&mut world, "vn-2", Method::Server).try_into().unwrap();
    report_listing(&mut world, &listing, &[1, 2, LATE], &[]);
    assert!(advance(&mut world).is_empty());

    assert_refused(start_reclaim(&mut world, LATE), "vn-2, vn-3");
    assert_refused(
        start_reclaim_as(&mut world, 1, "cho-ray"),
        "only a database that the registry does not know",
    );
    assert_refused(start_reclaim(&mut world, 2), "keeps its slug");
    let operation = start_reclaim_as(&mut world, 2, "bach-mai").unwrap();
    assert_eq!(world.finish(&operation), Status::Done);
    let after = &world.state.tenants[&tenant(2)];
    assert!(after.has_database() && after.placement.group == name("vn-2"));
    assert_eq!((&after.claims, &after.credential), (&before.claims, &before.credential));
    assert_eq!(unknown_databases::archived_by(&world.state, &tenant(2)), None);
    assert_eq!(unknown_databases::archived_by(&world.state, &tenant(1)), Some(&name("vn-3")));
}

#[test]
fn a_tenant_that_was_being_created_is_recovered_if_its_database_is_complete() {
    let cases = [
        (LOADED_VERSION, None, "late Server Done"),
        (LOADED_VERSION + 1, None, "late Server Failed RECOVERY_FAILED"),
        (LOADED_VERSION, Some(ERASED), "late Server Deleted { is_erased: true }"),
    ];
    for (target, marker_code, expected) in cases {
        let mut world = archiving();
        // Place the tenant on vn-1.
        world.propose(Command::CordonGroup { group: name("vn-2"), cordoned: true }).outcome.unwrap();
        world.create(LATE, "late", "vn", None).outcome.unwrap();
        world.propose(Command::CordonGroup { group: name("vn-2"), cordoned: false }).outcome.unwrap();
        let mut pinned = world.state.tenant(&tenant(LATE)).unwrap().clone();
        pinned.schema.target = target;
        world.state.tenants.insert(tenant(LATE), pinned.into());
        let archived = report(&world, "vn-1", &[(0, world.now)]);
        send(&mut world, archived);
        world.propose(Command::FenceGroup { group: name("vn-1") }).outcome.unwrap();
        let from = world.state.revision.next();
        world.state.revision_bumps.push(RevisionBump { from, to: from });
        world.state.cluster.version = RELEASE_0_4;

        let first = list(&mut world, Method::Server, &[1, 2, LATE], &[]);
        world.finish(&first);
        let [_, late] = advance(&mut world).try_into().unwrap();
        if let Some(code) = marker_code {
            world.fail_at(&late, Goal::AdoptDatabase, code);
        }
        assert_eq!(finish(&mut world)[2], expected);
        let is_active = world.state.tenant(&tenant(LATE)).is_ok_and(|late| late.has_database());
        assert_eq!(is_active, expected.ends_with("Done"));
        assert!(world.alerting(Kind::UnknownDatabase).is_empty());
    }
}
