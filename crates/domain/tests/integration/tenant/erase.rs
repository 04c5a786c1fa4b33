//! Tests the erasure of a deleted tenant, and the receipt for the erasure.

use reeve_domain::backup::deleted::give_up;
use reeve_domain::backup::{self, store};
use reeve_domain::cluster::registry_restore::RevisionBump;
use reeve_domain::cluster::version;
use reeve_domain::machine::operation::{Goal, Status};
use reeve_domain::tenant::erasure::receipt::{self, Fate};
use reeve_domain::tenant::erasure::{erase, remains};
use reeve_domain::tenant::lineage::Family;
use reeve_domain::{Command, OperationId, Refusal, Stamp};

use crate::backup::fixture::*;
use crate::backup::wal_archive::{archiving, report, send};
use crate::fixture::{TestCluster, name};

pub fn start(world: &mut TestCluster, number: u64) -> Result<OperationId, Refusal> {
    let (tenant, confirm) = (tenant(number), erase::confirmation(&world.state, &tenant(number)));
    world.start(|operation| backup::Command::Erase(erase::Start { tenant, operation, confirm }))
}

pub fn delete(world: &mut TestCluster, number: u64, skip_backup: bool) {
    let delete = world.start_delete(number, skip_backup).unwrap();
    assert_eq!(world.finish(&delete), Status::Done);
}

pub fn run(world: &mut TestCluster, number: u64) {
    let operation = start(world, number).unwrap();
    assert_eq!(world.finish(&operation), Status::Done);
}

/// The consequences of erasing a tenant, each as `kind: description`.
pub fn consequences(world: &TestCluster, number: u64, family: &Family) -> Vec<String> {
    let command =
        erase::Start { tenant: tenant(number), operation: world.next_operation(), confirm: String::new() };
    let found = remains::consequences(&world.state, &command, family, Stamp(world.now));
    found.iter().map(|one| format!("{}: {}", one.kind.name(), one.description)).collect()
}

#[track_caller]
fn fate(world: &TestCluster, number: u64, subject: &str) -> Fate {
    let entries = receipt::of(
        &world.state,
        &world.state.erasures[&tenant(number)],
        &Default::default(),
        Some(DAY),
        Stamp(world.now),
    );
    let entry = entries.iter().find(|entry| entry.subject.starts_with(subject));
    entry.unwrap_or_else(|| panic!("no {subject} in {entries:#?}")).fate
}

#[test]
fn erasure_requires_a_deleted_tenant_that_is_neither_on_legal_hold_nor_in_use() {
    let mut world = cluster();
    assert_refused(start(&mut world, 1), "only a deleted tenant");
    assert_refused(start(&mut world, 77), "no tenant");
    delete(&mut world, 1, false);
    assert_eq!(erase::find(&world.state, "cho-ray"), [&tenant(1)]);
    world.hold(1, true);
    assert_refused(start(&mut world, 1), "legal hold");
    world.hold(1, false);
    let unconfirmed = world.start(|operation| {
        backup::Command::Erase(erase::Start { tenant: tenant(1), operation, confirm: "bach-mai".to_owned() })
    });
    assert_refused(unconfirmed, "cho-ray");
    let undelete = world.start_undelete(1, 7).unwrap();
    assert_refused(start(&mut world, 1), "is using it");
    world.finish(&undelete);
    assert_refused(start(&mut world, 1), "was undeleted as");
    assert!(world.state.erasures.is_empty());

    // Backups from before the undelete are stored under the tenant's first id, so the erasure must cover both ids.
    delete(&mut world, 7, false);
    run(&mut world, 7);
    assert!([1, 7].iter().all(|number| erase::is_erased(&world.state, &tenant(*number))));
    assert!(!erase::is_erased(&world.state, &tenant(2)) && world.state.backups.is_empty());
    assert_eq!(erase::find(&world.state, "cho-ray"), [&tenant(7)]);
    world.state.cluster.version = version::RELEASE_0_1;
    assert_refused(start(&mut world, 7), "needs cluster version 10");
}

#[test]
fn a_failed_erasure_leaves_nothing_to_restore_and_can_be_repeated() {
    let mut world = cluster();
    world.backup(add_store("eu", "eu")).unwrap();
    delete(&mut world, 1, false);
    let failed = start(&mut world, 1).unwrap();
    world.fail_at(&failed, Goal::EraseTenant, "BACKUP_STORE");
    assert_refused(world.start_undelete(1, 7), "no verified backup");
    for subject in ["databases on group vn-1", "backups and key in store vn"] {
        assert_eq!(fate(&world, 1, subject), Fate::Remains(None));
    }
    let held = start(&mut world, 1).unwrap();
    world.hold(1, true);
    assert_eq!(world.finish(&held), Status::Undone);
    world.hold(1, false);

    run(&mut world, 1);
    for subject in ["databases on group vn-1", "backups and key in store vn"] {
        assert!(matches!(fate(&world, 1, subject), Fate::Gone(Some(_))));
    }
    let stores: Vec<_> = world.state.erasures[&tenant(1)].stores.keys().collect();
    assert_eq!(stores, [&name("vn")], "store eu is skipped, because the tenant never allowed that region");
}

#[test]
fn a_tenant_that_the_registry_no_longer_knows_is_erased_from_every_store_by_its_id() {
    let mut world = cluster();
    world.backup(add_store("eu", "eu")).unwrap();
    delete(&mut world, 1, true);
    assert!(erase::find(&world.state, "cho-ray").is_empty());
    assert_eq!(erase::find(&world.state, tenant(1).as_str()), [&tenant(1)]);
    let operation = start(&mut world, 1).unwrap();
    assert_eq!(world.op(&operation).steps.len(), 2);
    world.finish(&operation);
    assert!(matches!(fate(&world, 1, "backups and key in store eu"), Fate::Gone(_)));
    assert!(matches!(fate(&world, 1, "databases on group vn-1"), Fate::Gone(_)));
}

#[test]
fn unreachable_copies_are_not_reported_as_erased() {
    let mut world = archiving();
    world.back_up(1);
    let listed = report(&world, "vn-1", &[(world.now, world.now)]);
    send(&mut world, listed);
    world.state.backup_stores[&name("wal")].s3 = Some(store::S3::default());
    for group in ["vn-1", "vn-2", "eu-1"] {
        world.propose(Command::FenceGroup { group: name(group) });
    }
    let order = |operation| {
        backup::Command::GiveUp(give_up::GiveUp {
            tenant: tenant(1),
            operation,
            etag: String::new(),
            confirm: "cho-ray".to_owned(),
        })
    };
    world.start(order).unwrap();
    assert_refused(start(&mut world, 1), "every group is fenced");
    world.propose(Command::UnfenceGroup { group: name("vn-2") });
    assert_eq!(
        consequences(&world, 1, &Family::default()),
        ["rows_remain: the tenant's rows stay in fenced group vn-1"]
    );
    run(&mut world, 1);
    assert_eq!(fate(&world, 1, "databases on group vn-1"), Fate::NotChecked);
    assert_eq!(fate(&world, 1, "versions in store wal"), Fate::NotChecked);
    assert_eq!(fate(&world, 1, "WAL archive vn-1"), Fate::Remains(None));
}

#[test]
fn the_receipt_lists_the_wal_archive_as_remaining_until_the_tenants_wal_is_reported_expired() {
    let mut world = archiving();
    let listed = report(&world, "vn-1", &[(world.now, world.now)]);
    send(&mut world, listed);
    delete(&mut world, 1, true);
    run(&mut world, 1);
    let erased = world.state.erasures[&tenant(1)].groups[&name("vn-1")].unwrap();
    let until = erased.plus_millis(16 * DAY);
    assert_eq!(fate(&world, 1, "WAL archive vn-1"), Fate::Remains(Some(until)));

    assert!(matches!(fate(&world, 1, "registry backups"), Fate::Remains(Some(_))));
    world.now = until.0 + DAY;
    assert_eq!(fate(&world, 1, "registry backups"), Fate::NotChecked);
    let stale = report(&world, "vn-1", &[(erased.0, world.now)]);
    send(&mut world, stale);
    assert_eq!(fate(&world, 1, "WAL archive vn-1"), Fate::Remains(Some(until)));
    let Stamp(from) = erased.plus_millis(8 * DAY);
    let expired = report(&world, "vn-1", &[(from, world.now)]);
    send(&mut world, expired);
    assert_eq!(fate(&world, 1, "WAL archive of group vn-1"), Fate::Gone(None));

    // A registry that was restored from a backup does not know about WAL archives that began after that backup.
    let revision = world.state.revision;
    world.state.revision_bumps.push(RevisionBump { from: revision, to: revision });
    for subject in ["WAL archive of group vn-1", "what a restore has forgotten"] {
        assert_eq!(fate(&world, 1, subject), Fate::NotChecked);
    }
}

#[test]
fn a_wal_archive_in_a_removed_store_is_not_checked() {
    let mut world = archiving();
    let listed = report(&world, "vn-1", &[(world.now, world.now)]);
    send(&mut world, listed);
    delete(&mut world, 1, true);
    let remove = store::Remove { name: name("wal"), force: true, holds_registry_backups: false };
    world.backup(backup::Command::RemoveStore(remove)).unwrap();
    run(&mut world, 1);
    assert_eq!(fate(&world, 1, "WAL archive of group vn-1"), Fate::NotChecked);
    assert_eq!(fate(&world, 1, "WAL archive of group vn-1 in store wal"), Fate::NotChecked);
}

#[test]
fn statement_statistics_are_gone_only_if_the_agent_reports_that() {
    use reeve_domain::machine::operation::{Outcome, StepResult};

    let mut world = cluster();
    delete(&mut world, 1, false);
    run(&mut world, 1);
    assert_eq!(fate(&world, 1, "statement statistics on group vn-1"), Fate::NotChecked);
    let again = start(&mut world, 1).unwrap();
    let mut cleared = world.step_report(&again, Outcome::Done).unwrap();
    cleared.result = Some(StepResult::StatementsCleared);
    world.propose_report(cleared).outcome.unwrap();
    assert!(matches!(fate(&world, 1, "statement statistics on group vn-1"), Fate::Gone(Some(_))));
    assert_eq!(fate(&world, 1, "other statement texts"), Fate::NotChecked);
}
