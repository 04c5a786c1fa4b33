//! The final backup of a deleted tenant, and undeleting it.

use reeve_domain::backup::{self, deleted};
use reeve_domain::consequence::Kind;
use reeve_domain::machine::operation::{Goal, Status};
use reeve_domain::tenant::Status::{Active, Deleting, Suspended};
use reeve_domain::{Command, Stamp};

use super::fixture::*;
use crate::fixture::TestCluster;

fn delete(world: &mut TestCluster, number: u64, skip_backup: bool) {
    let operation = world.start_delete(number, skip_backup).unwrap();
    assert_eq!(world.finish(&operation), Status::Done);
}

#[test]
fn an_undeleted_tenant_regains_its_claims_backups_and_legal_hold() {
    let mut world = cluster();
    world.create(7, "hue", "vn", Some("hue.example"));
    world.finish(&world.operation(7));
    let before = world.state.tenants[&tenant(7)].clone();
    assert_refused(world.start_undelete(7, 8), "only a deleted tenant");
    delete(&mut world, 7, false);
    assert_eq!(deleted::find(&world.state, "hue"), Some(&tenant(7)));
    assert_eq!(world.catalog(7).latest().unwrap().kind, backup::Kind::Final);
    world.hold(7, true);

    let failed = world.start_undelete(7, 8).unwrap();
    world.fail_at(&failed, Goal::LoadDatabase, "BACKUP_STORE");
    let second = world.start_undelete(7, 9).unwrap();
    assert_eq!(world.finish(&second), Status::Done);
    let after = &world.state.tenants[&tenant(9)];
    assert_eq!((&after.claims, after.status, after.legal_hold), (&before.claims, Active, true));
    assert_eq!(world.catalog(9).latest().unwrap().at.owner, tenant(7));
    assert_eq!(deleted::find(&world.state, "hue"), None);
}

#[test]
fn a_tenant_that_was_suspended_is_undeleted_as_suspended() {
    for skip_backup in [false, true] {
        let mut world = cluster();
        world.back_up(1);
        let suspend = Command::SuspendTenant { tenant: tenant(1), etag: String::new() };
        world.propose(suspend).outcome.unwrap();
        delete(&mut world, 1, skip_backup);
        let undelete = world.start_undelete(1, 7).unwrap();
        assert_eq!(world.finish(&undelete), Status::Done);
        assert_eq!(world.state.tenants[&tenant(7)].status, Suspended);
    }
}

#[test]
fn a_tenant_stays_as_it_was_if_its_final_backup_fails() {
    let mut world = cluster();
    world.propose(Command::SuspendTenant { tenant: tenant(2), etag: String::new() });
    for (number, status) in [(1, Active), (2, Suspended)] {
        let operation = world.start_delete(number, false).unwrap();
        assert_eq!(world.state.tenants[&tenant(number)].status, Deleting);
        world.fail_at(&operation, Goal::TakeBackup, "BACKUP_STORE");
        assert_eq!(world.state.tenants[&tenant(number)].status, status);
    }
}

#[test]
fn a_legal_hold_prevents_a_deletion_unless_the_final_backup_is_already_taken() {
    let mut world = cluster();
    let stopped = world.start_delete(1, false).unwrap();
    world.hold(1, true);
    assert_eq!(world.finish(&stopped), Status::Undone);
    for skip_backup in [false, true] {
        assert_refused(world.start_delete(1, skip_backup), "legal hold");
    }

    let late = world.start_delete(2, false).unwrap();
    world.run_until(&late, Goal::DropDatabase);
    assert_refused(world.cancel(&late).outcome, "reeve tenant undelete");
    world.hold(2, true);
    assert_eq!(world.finish(&late), Status::Done);
    assert_eq!(deleted::undelete_until(&world.state, &tenant(2)), None);
    world.now += 10_000 * DAY;
    assert!(world.due().iter().all(|due| due.tenant != tenant(2)));
}

#[test]
fn a_deleted_tenant_is_forgotten_when_its_retention_ends() {
    let mut world = cluster();
    for number in [1, 2] {
        delete(&mut world, number, number == 2);
    }
    // A tenant that is deleted without a store or a backup leaves no record.
    delete(&mut world, 3, false);
    assert_eq!(world.state.backups.keys().collect::<Vec<_>>(), [&tenant(1)]);
    let Stamp(until) = deleted::undelete_until(&world.state, &tenant(1)).unwrap();
    world.now = until - 1;
    assert_eq!(world.due(), []);
    world.now = until;
    world.run_schedule();
    assert!(world.state.backups.is_empty());
    assert!(world.start_undelete(1, 7).is_err());
}

#[test]
fn a_deletion_without_a_final_backup_is_a_consequence() {
    let mut world = cluster();
    world.back_up(1);
    let found = |number, skip_backup| deleted::without_backup(&world.state, &tenant(number), skip_backup);
    assert_eq!(found(1, false), None);
    for (number, skip_backup, expected) in [
        (1, true, "cho-ray is deleted without a final backup, and its last backup has the data as of"),
        (2, true, "it has no earlier backup"),
        (3, false, "none of its regions has a backup store"),
    ] {
        let one = found(number, skip_backup).unwrap();
        assert!(one.kind == Kind::NoBackup && one.description.contains(expected), "{one:?}");
    }
}
