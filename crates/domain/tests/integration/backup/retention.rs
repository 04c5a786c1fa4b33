//! What a shorter retention would delete.

use reeve_domain::Stamp;
use reeve_domain::audit;
use reeve_domain::audit::checkpoint::{Lock, Written};
use reeve_domain::backup::policy::{Hold, Update};
use reeve_domain::backup::restore::Point;
use reeve_domain::backup::retention::shortened;
use reeve_domain::backup::{self, store};
use reeve_domain::consequence::Consequence;

use super::bases::list;
use super::fixture::{DAY, HOUR, cluster, folder_store, tenant};
use super::schedule::keep_nothing;
use super::wal_archive::archiving;
use crate::fixture::{TestCluster, name};
use crate::tenant::erase::delete;

fn text(found: Option<Consequence>) -> String {
    found.map(|one| one.description).unwrap_or_default()
}

/// The caller may not see tenant 2.
fn by_policy(world: &TestCluster, command: &Update) -> String {
    text(shortened::by_policy(&world.state, command, &|id| *id != tenant(2), Stamp(world.now)))
}

#[test]
fn a_policy_has_a_consequence_only_if_it_expires_backups_that_are_kept_now() {
    let mut world = cluster();
    world.back_up(1);
    assert_eq!(by_policy(&world, &keep_nothing()), "", "the last backup stays");
    for number in [1, 1, 2, 2] {
        world.now += HOUR;
        world.back_up(number);
    }
    assert_eq!(by_policy(&world, &Update { daily: Some(1), ..Update::default() }), "");
    let fleet = by_policy(&world, &keep_nothing());
    assert!(fleet.starts_with("3 backups of 2 tenants would be deleted"), "{fleet}");
    assert!(fleet.contains("cho-ray") && !fleet.contains("bach-mai"), "{fleet}");

    // Tenant 1 gets a policy of its own, which protects it from the fleet's until it is reset.
    let own = Update { tenant: Some(tenant(1)), ..Update::default() };
    world.set_policy(Update { daily: Some(7), ..own.clone() }).unwrap();
    assert_eq!(by_policy(&world, &keep_nothing()), "1 backup of 1 tenant would be deleted: (hidden)");
    world.set_policy(keep_nothing()).unwrap();
    assert_eq!(by_policy(&world, &keep_nothing()), "", "that backup has expired already");
    let reset = Update { reset: true, ..own };
    assert_eq!(by_policy(&world, &reset), "2 backups of 1 tenant would be deleted: cho-ray");
    // A deleted tenant loses even its final backup.
    delete(&mut world, 1, false);
    assert_eq!(by_policy(&world, &reset), "4 backups of 1 tenant would be deleted: cho-ray");
}

#[test]
fn a_policy_has_a_consequence_if_it_shortens_the_time_to_undelete_a_tenant() {
    let mut world = cluster();
    let one_day = Update { daily: Some(1), ..keep_nothing() };
    delete(&mut world, 1, false);
    let found = by_policy(&world, &one_day);
    assert!(
        found.starts_with("the last backups of 1 deleted tenant") && found.ends_with("cho-ray"),
        "{found}"
    );
    assert_eq!(by_policy(&world, &Update { monthly: Some(24), ..Update::default() }), "");
}

#[test]
fn a_deletion_has_a_consequence_if_it_drops_a_replaced_database() {
    let mut world = cluster();
    let dropped = |world: &TestCluster| text(backup::deleted::drops_replaced(&world.state, &tenant(1)));
    world.back_up(1);
    assert_eq!(dropped(&world), "");
    let restore = world.start_restore(1, Point::Latest).unwrap();
    world.finish(&restore);
    assert!(dropped(&world).starts_with("1 replaced database of cho-ray would be dropped"));
}

#[test]
fn lifting_a_hold_counts_what_only_the_hold_has_kept() {
    let mut world = cluster();
    let lifted = |world: &TestCluster| {
        text(shortened::by_hold(&world.state, &Hold { tenant: tenant(1), hold: false }, Stamp(world.now)))
    };
    world.back_up(1);
    let restore = world.start_restore(1, Point::Latest).unwrap();
    world.finish(&restore);
    world.now += HOUR;
    world.back_up(1);
    world.hold(1, true);
    assert_eq!(lifted(&world), "");
    assert_eq!(by_policy(&world, &keep_nothing()), "", "the hold keeps them");
    world.set_policy(keep_nothing()).unwrap();
    world.now += 8 * DAY;
    assert_eq!(lifted(&world), "1 backup and 1 replaced database of 1 tenant would be deleted: cho-ray");
}

#[test]
fn a_shorter_window_counts_the_days_before_the_full_backup_that_it_keeps() {
    let mut world = archiving();
    let start = world.now;
    world.now += 10 * DAY;
    list(&mut world, &[("1F", start), ("1F_2D", start + DAY), ("3F", start + 7 * DAY)]);
    let add = |store: &str, days| store::Add { pitr_days: Some(days), ..folder_store(store, "vn") };
    let found = |world: &TestCluster, store: &str, days| {
        text(shortened::by_window(&world.state, &add(store, days), Stamp(world.now)))
    };
    let expected = "up to 7 days of point-in-time recovery would be deleted, in 1 group: vn-1";
    assert_eq!(found(&world, "wal", 2), expected);
    for (store, days) in [("wal", 4), ("wal", 7), ("wal", 30), ("wal", 0), ("new", 2)] {
        assert_eq!(found(&world, store, days), "", "{store} {days}");
    }
    world.backup(backup::Command::AddStore(add("wal", 0))).unwrap();
    assert_eq!(found(&world, "wal", 2), expected, "the archive would be written and expired again");
}

#[test]
fn audit_records_are_at_stake_only_if_the_fleet_is_older_than_the_retention() {
    let mut world = cluster();
    let (founded, now) = (Stamp(0), Stamp(100 * DAY));
    let shortened =
        |world: &TestCluster, days| text(audit::retention::shortened(&world.state, days, founded, now));
    assert_eq!(shortened(&world, 30), "", "nothing expires without a checkpoint");
    world.state.checkpoints.last = Some(Written {
        number: 1,
        at: now,
        revision: world.state.revision,
        hash: [0; 32],
        store: name("vn"),
        lock: Lock::NotLocked,
    });
    assert!(shortened(&world, 30).starts_with("up to 70 days of audit records"));
    assert_eq!(shortened(&world, 100), "");

    let unheld =
        |world: &TestCluster, now| text(audit::retention::unheld(&world.state, &tenant(1), founded, now));
    let late = Stamp(2_200 * DAY);
    assert_eq!(unheld(&world, late), "");
    world.hold(1, true);
    assert_eq!(unheld(&world, now), "");
    assert!(unheld(&world, late).starts_with("up to 8 days of audit records"));
}
