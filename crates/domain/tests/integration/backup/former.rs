//! Restoring a deleted or undeleted tenant to a time before its deletion.

use reeve_domain::backup::deleted::{self, give_up};
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::{CloneTenant, window};
use reeve_domain::backup::{self, Kind};
use reeve_domain::cluster::version;
use reeve_domain::machine::operation::{Goal, Status};
use reeve_domain::values::Slug;
use reeve_domain::{Command, OperationId, Refusal, Stamp};

use super::fixture::*;
use super::wal_archive::{archiving, at, report, send};
use crate::fixture::{TestCluster, name};

/// Returns a cluster and a time that the WAL archive covers. Tenant 1 was deleted a minute after that time.
fn after_a_deletion(cluster_version: u32, skip_backup: bool) -> (TestCluster, u64) {
    let mut world = archiving();
    world.state.cluster.version = cluster_version;
    let listed = report(&world, "vn-1", &[(world.now, world.now)]);
    send(&mut world, listed);
    let before = world.now + 1_000;
    world.now = before + 60_000;
    let delete = world.start_delete(1, skip_backup).unwrap();
    world.now += 60_000;
    assert_eq!(world.finish(&delete), Status::Done);
    (world, before)
}

fn copy(world: &mut TestCluster, original: u64, time: u64, new: u64) -> Result<OperationId, Refusal> {
    world.backup(backup::Command::Clone(Box::new(CloneTenant {
        accept_differences: Accept::Nothing,
        original: tenant(original),
        point: at(time),
        slug: Slug::parse(&format!("copy-{new}")).unwrap(),
        identity: identity(new),
    })))?;
    Ok(OperationId::from_random(new))
}

fn owners_of_point_in_time_backups(world: &TestCluster, number: u64) -> Vec<reeve_domain::TenantId> {
    let made = world.catalog(number).backups.iter().filter(|b| b.kind == Kind::PointInTime);
    made.map(|backup| backup.at.owner.clone()).collect()
}

#[test]
fn a_deleted_tenant_can_be_restored_only_to_a_time_before_its_deletion_began() {
    for skip_backup in [false, true] {
        let (mut world, before) = after_a_deletion(version::RELEASE_0_2, skip_backup);
        assert_refused(copy(&mut world, 1, before + 90_000, 7), "it was deleted");
        let operation = copy(&mut world, 1, before, 7).unwrap();
        assert_eq!(world.finish(&operation), Status::Done);
        assert_eq!(owners_of_point_in_time_backups(&world, 1), [tenant(1)]);
    }
    let (mut world, before) = after_a_deletion(version::RELEASE_0_1, false);
    assert_refused(copy(&mut world, 1, before, 7), "only from a backup");
}

#[test]
fn an_abandoned_tenant_can_be_restored_from_the_archive_of_its_lost_group() {
    let mut world = archiving();
    let start = world.now;
    world.now += HOUR;
    let listed = report(&world, "vn-1", &[(start, start + 1_000)]);
    send(&mut world, listed);
    world.propose(Command::FenceGroup { group: name("vn-1") });
    let order = |operation| {
        backup::Command::GiveUp(give_up::GiveUp {
            tenant: tenant(1),
            operation,
            etag: String::new(),
            confirm: "cho-ray".to_owned(),
        })
    };
    world.start(order).unwrap();
    let given_up = world.now;
    world.now += HOUR;
    assert_refused(copy(&mut world, 1, given_up + 1, 7), "outside the window");
    // A restore time after the archive's last reported range is accepted, because the archive may have grown since
    // the agent's report.
    let operation = copy(&mut world, 1, start + 1_001, 7).unwrap();
    assert_eq!(world.finish(&operation), Status::Done);
}

#[test]
fn the_restore_window_outlasts_deletions_and_undeletes() {
    let (mut world, first_life) = after_a_deletion(version::RELEASE_0_2, false);
    // The undelete finishes before this copy does.
    let overtaken = copy(&mut world, 1, first_life, 6).unwrap();
    world.run_until(&overtaken, Goal::TakeBackup);
    let undelete = world.start_undelete(1, 7).unwrap();
    for operation in [undelete, overtaken] {
        assert_eq!(world.finish(&operation), Status::Done);
    }
    let second_life = world.now;
    world.now += 1_000;
    let delete = world.start_delete(7, false).unwrap();
    world.finish(&delete);
    let undelete = world.start_undelete(7, 8).unwrap();
    world.finish(&undelete);
    assert_eq!(deleted::find(&world.state, "cho-ray"), None);
    assert_eq!(window::including_former(&world.state, &tenant(8), Stamp(world.now)).len(), 3);

    assert_refused(world.start_restore(8, at(first_life + 90_000)), "outside the window");
    for time in [first_life, second_life] {
        let restore = world.start_restore(8, at(time)).unwrap();
        assert_eq!(world.finish(&restore), Status::Done);
    }
    assert_eq!(owners_of_point_in_time_backups(&world, 8), [1, 1, 7].map(tenant));
}

#[test]
fn a_deleted_tenant_without_backups_is_forgotten_when_its_wal_or_its_retention_expires() {
    for wal_expires in [true, false] {
        let (mut world, before) = after_a_deletion(version::RELEASE_0_2, true);
        let listed = report(&world, "vn-1", &[(before, world.now)]);
        send(&mut world, listed);
        assert_eq!(deleted::find(&world.state, "cho-ray"), Some(&tenant(1)));
        if !wal_expires {
            world.set_policy(super::schedule::keep_nothing()).unwrap();
        }
        let from = if wal_expires { world.now } else { before };
        let listed = report(&world, "vn-1", &[(from, world.now)]);
        send(&mut world, listed);
        assert_eq!(deleted::find(&world.state, "cho-ray"), None);
    }
}

#[test]
fn a_tenant_created_and_deleted_while_archiving_stalled_is_restorable_unless_wal_was_lost() {
    for has_gap in [false, true] {
        let mut world = archiving();
        let created = world.state.tenants[&tenant(1)].created.0;
        let before = (created - 2, created - 1);
        let mut stalled = report(&world, "vn-1", &[before]);
        if let backup::wal_archive::ReportBody::Status { error, .. } = &mut stalled.body {
            *error = Some("the store is down".to_owned());
        }
        send(&mut world, stalled.clone());
        let time = world.now + 1_000;
        world.now += 60_000;
        let delete = world.start_delete(1, true).unwrap();
        assert_eq!(world.finish(&delete), Status::Done);
        send(&mut world, stalled);
        assert_eq!(deleted::find(&world.state, "cho-ray"), Some(&tenant(1)));

        world.now += 60_000;
        let ranges = match has_gap {
            true => vec![before, (world.now, world.now)],
            false => vec![(before.0, world.now)],
        };
        let recovered = report(&world, "vn-1", &ranges);
        send(&mut world, recovered);
        assert_eq!(deleted::find(&world.state, "cho-ray").is_none(), has_gap);
        assert_eq!(copy(&mut world, 1, time, 7).is_err(), has_gap);
    }
}
