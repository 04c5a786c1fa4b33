//! Tests what State records about drills, restores and the test restore before a deletion.

use reeve_domain::backup::restore::Point;
use reeve_domain::backup::verify::Load;
use reeve_domain::cluster::version;
use reeve_domain::machine::operation::{Goal, Status};
use reeve_domain::monitoring::alert::Kind::{RestoreDrillFailed, RestoreFailed};
use reeve_domain::tenant::Status::Active;

use super::fixture::*;
use crate::fixture::TestCluster;

/// Lists a tenant's backups, oldest first, as "verified" (no load is recorded), "drilled" or "failed".
fn loads(world: &TestCluster, number: u64) -> Vec<&'static str> {
    let catalog = world.catalog(number);
    let word = |backup| match catalog.last_load(backup) {
        None => "verified",
        Some(Load::Drilled(_)) => "drilled",
        Some(Load::Failed(_)) => "failed",
    };
    catalog.backups.iter().map(word).collect()
}

#[test]
fn only_a_drill_marks_a_backup_as_restored() {
    let mut world = cluster();
    let backups = [(); 3].map(|()| world.back_up(1));
    for (backup, drill) in [(&backups[0], true), (&backups[1], false)] {
        let operation = world.start_verify(1, Some(backup), drill);
        world.finish(&operation);
    }
    let drill = world.start_verify(1, None, true);
    world.fail_at(&drill, Goal::LoadDatabase, "LOAD_FAILED");
    assert_eq!(loads(&world, 1), ["drilled", "verified", "failed"]);
}

#[test]
fn a_failed_restore_alerts_until_a_restore_or_a_drill_succeeds() {
    for (goal, marked, is_drill) in
        [(Goal::LoadDatabase, "failed", false), (Goal::SwapDatabase, "verified", true)]
    {
        let mut world = cluster();
        world.back_up(1);
        let cancelled = world.start_restore(1, Point::Latest).unwrap();
        world.cancel(&cancelled).outcome.unwrap();
        world.finish(&cancelled);
        assert!(world.alerting(RestoreFailed).is_empty());

        let restore = world.start_restore(1, Point::Latest).unwrap();
        world.fail_at(&restore, goal, "LOAD_FAILED");
        assert_eq!(loads(&world, 1), [marked]);
        world.back_up(1);
        assert_eq!(world.alerting(RestoreFailed), ["vn-1"]);

        let first = world.catalog(1).backups[0].at.id.clone();
        let repaired = match is_drill {
            true => world.start_verify(1, None, true),
            false => world.start_restore(1, Point::Backup(first)).unwrap(),
        };
        world.finish(&repaired);
        assert!(world.alerting(RestoreFailed).is_empty() && loads(&world, 1)[0] == "verified");
    }
}

#[test]
fn a_failed_undelete_alerts_for_a_week_or_until_an_undelete_succeeds() {
    let mut world = cluster();
    let delete = world.start_delete(1, false).unwrap();
    world.finish(&delete);
    for (new, later) in [(7, 7 * DAY), (8, 0)] {
        let undelete = world.start_undelete(1, new).unwrap();
        world.fail_at(&undelete, Goal::LoadDatabase, "LOAD_FAILED");
        world.now += later;
        assert_eq!(world.alerting(RestoreFailed).is_empty(), later > 0);
    }
    assert_eq!(loads(&world, 1), ["failed"]);
    let undelete = world.start_undelete(1, 9).unwrap();
    world.finish(&undelete);
    assert!(world.alerting(RestoreFailed).is_empty());
    assert_eq!(loads(&world, 9), ["verified"]);
}

#[test]
fn a_database_is_dropped_only_after_its_final_backup_has_loaded() {
    let mut world = cluster();
    let failed = world.start_delete(1, false).unwrap();
    world.fail_at(&failed, Goal::LoadDatabase, "LOAD_FAILED");
    assert_eq!(world.op(&failed).step(Goal::DropDatabase).unwrap().attempt, 0);
    assert_eq!(world.state.tenants[&tenant(1)].status, Active);
    assert_eq!(world.alerting(RestoreDrillFailed), ["vn-1"]);

    let cancelled = world.start_delete(1, false).unwrap();
    world.run_until(&cancelled, Goal::LoadDatabase);
    world.cancel(&cancelled).outcome.unwrap();
    assert_eq!(world.finish(&cancelled), Status::Undone);

    let delete = world.start_delete(1, false).unwrap();
    assert_eq!(world.finish(&delete), Status::Done);
    assert_eq!(loads(&world, 1), ["failed", "verified", "drilled"]);
}

#[test]
fn the_final_backup_is_not_loaded_if_the_drill_is_skipped_or_the_cluster_version_is_too_old() {
    for (skip_drill, version) in [(true, version::RELEASE_0_2), (false, version::RELEASE_0_1)] {
        let mut world = cluster();
        world.state.cluster.version = version;
        let delete = world.start_delete_skipping(1, false, skip_drill).unwrap();
        assert!(world.op(&delete).step(Goal::LoadDatabase).is_none());
        assert_eq!(world.finish(&delete), Status::Done);
        assert_eq!(loads(&world, 1), ["verified"]);
    }
}
