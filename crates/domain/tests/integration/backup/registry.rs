//! Tests where and when the registry backs itself up, and which of those backups it keeps.

use reeve_domain::backup::registry::{self, Newest, Observation};
use reeve_domain::backup::take::Create;
use reeve_domain::backup::{Command, store};
use reeve_domain::{Revision, Stamp};

use super::fixture::{DAY, HOUR, add_store, assert_refused, cluster, folder_store, tenant};
use super::store_copies::copy;
use super::wal_archive::{archiving, report, send};
use crate::fixture::{TestCluster, name};
use crate::tenant::configure::configure;

fn chosen(world: &TestCluster) -> Vec<&str> {
    registry::stores(&world.state).into_iter().map(|store| store.name.as_str()).collect()
}

fn allow(world: &mut TestCluster, store: &str, region: &str, may_hold: bool) {
    let command =
        store::Add { registry_backups: Some(may_hold), pitr_days: None, ..folder_store(store, region) };
    world.backup(Command::AddStore(command)).unwrap();
}

/// Whether `change` makes a backup due at once. Also checks that the change makes a backup due after an hour.
fn is_urgent(world: &mut TestCluster, change: impl FnOnce(&mut TestCluster)) -> bool {
    let saved = world.state.clone();
    let newest = Some(Newest { taken: Stamp(0), revision: saved.revision });
    assert!(!registry::is_due(&saved, newest, Some(&saved), Stamp(DAY)), "nothing has changed");
    change(world);
    assert!(registry::is_due(&world.state, newest, Some(&saved), Stamp(HOUR)));
    assert!(registry::is_due(&world.state, newest, None, Stamp(0)), "a new leader takes a backup");
    registry::is_due(&world.state, newest, Some(&saved), Stamp(0))
}

fn scheduled_backup(world: &mut TestCluster) {
    let create = |operation| Command::Create(Create { tenant: tenant(1), operation, scheduled: true });
    let operation = world.start(create).unwrap();
    world.finish(&operation);
}

#[test]
fn registry_backups_go_to_the_first_allowed_store_and_to_its_copy() {
    let mut world = cluster();
    world.backup(add_store("eu", "eu")).unwrap();
    world.backup(Command::AddStore(copy("far", "vn", "vn"))).unwrap();
    assert_eq!(chosen(&world), ["vn", "far"]);
    allow(&mut world, "far", "vn", false);
    assert_eq!(chosen(&world), ["vn"]);
    allow(&mut world, "vn", "vn", false);
    // The store stays excluded from registry backups when its other settings change.
    world.backup(add_store("vn", "vn")).unwrap();
    assert_eq!(chosen(&world), ["eu"]);
    assert!(!registry::needs_store(&world.state));
    allow(&mut world, "eu", "eu", false);
    assert!(registry::needs_store(&world.state));
    allow(&mut world, "vn", "vn", true);
    assert_eq!(chosen(&world), ["vn"]);
    assert!(!registry::needs_store(&TestCluster::hospital().state), "a cluster without stores");
}

#[test]
fn a_store_that_the_registry_writes_to_is_removed_only_by_force() {
    let mut world = cluster();
    world.backup(add_store("eu", "eu")).unwrap();
    let remove = |store: &str, force, holds_registry_backups| {
        Command::RemoveStore(store::Remove { name: name(store), force, holds_registry_backups })
    };
    assert_refused(world.backup(remove("vn", false, false)), "it holds the fleet's audit records");
    assert_refused(world.backup(remove("eu", false, true)), "it holds the registry's backups;");
    world.back_up(1);
    assert_refused(
        world.backup(remove("vn", false, true)),
        "the store also holds the registry's backups and",
    );
    world.backup(remove("vn", true, true)).unwrap();
    assert_eq!(chosen(&world), ["eu"]);
}

#[test]
fn only_changes_that_a_recovery_needs_make_a_backup_due_at_once() {
    let world = &mut archiving();
    let archive = |world: &mut TestCluster, ranges: &[(u64, u64)]| {
        let listed = report(world, "vn-1", ranges);
        send(world, listed);
    };
    assert!(is_urgent(world, |world| drop(world.create(7, "hue", "vn", None))));
    assert!(is_urgent(world, |world| world.hold(2, true)));
    assert!(is_urgent(world, |world| drop(world.enrol("vn-3", "vn"))));
    assert!(is_urgent(world, |world| world.backup(add_store("eu", "eu")).unwrap()));
    assert!(is_urgent(world, |world| archive(world, &[])), "an archive begins");
    assert!(is_urgent(world, |world| archive(world, &[(1, 2)])), "the first base backup");
    assert!(is_urgent(world, scheduled_backup), "a tenant's first backup");
    assert!(is_urgent(world, |world| _ = world.back_up(1)), "a manual backup");
    // The last change removes a setting that only the tenant's database or its backups may have.
    for changes in ["timezone=Asia/Tokyo", "timezone=", "jit="] {
        let set = |world: &mut TestCluster| {
            let operation = configure(world, changes).unwrap();
            world.finish(&operation);
        };
        assert!(is_urgent(world, set), "{changes}");
    }

    assert!(!is_urgent(world, scheduled_backup));
    assert!(!is_urgent(world, |world| drop(world.audit(&tenant(1)))));
    world.now += HOUR;
    assert!(!is_urgent(world, |world| archive(world, &[(1, HOUR)])), "an archive grows");
}

#[test]
fn a_slow_or_failed_backup_is_followed_by_a_longer_pause() {
    assert_eq!([10, 60_000, DAY].map(registry::pause_ms), [8_000, 300_000, HOUR]);
    assert_eq!([1, 2, 900].map(|failures| registry::retry_ms(failures, 10)), [8_000, 16_000, 60_000]);
    assert_eq!(registry::retry_ms(1, HOUR), HOUR);
}

#[test]
fn a_burst_of_backups_does_not_displace_the_hourly_ones() {
    let mut taken: Vec<Stamp> = Vec::new();
    let mut tidy = |new: Option<u64>, now: u64| {
        if let Some(new) = new {
            taken.insert(0, Stamp(new));
        }
        let kept = (0..taken.len()).filter(|nth| registry::is_kept(&taken, *nth, Stamp(now)));
        taken = kept.map(|nth| taken[nth]).collect();
        taken.clone()
    };
    let last = 72 * HOUR + 200_000;
    for time in (0..72).map(|hour| hour * HOUR).chain((72 * HOUR..=last).step_by(1_000)) {
        tidy(Some(time), time);
    }
    let newest = (0..5).map(|nth| last - nth * 1_000);
    let expected: Vec<Stamp> = newest.chain((25..=72).rev().map(|hour| hour * HOUR)).map(Stamp).collect();
    assert_eq!(tidy(None, last), expected);
    // All backups except the newest expire after `KEPT_MS`. The receipt for a tenant's erasure relies on this limit.
    assert_eq!(tidy(None, last + registry::KEPT_MS), [Stamp(last)]);
}

#[test]
fn a_backup_is_overdue_only_if_changes_have_waited_too_long_to_be_backed_up() {
    let newest = Some(Newest { taken: Stamp(HOUR), revision: Revision(7) });
    let mut seen = Observation::default();
    seen.advance(Revision(7), Stamp(0));
    assert!(!seen.is_overdue(Stamp(HOUR)), "the store was not listed");
    seen.listed(None, Revision(7));
    assert!(!seen.is_overdue(Stamp(1_000)) && seen.is_overdue(Stamp(HOUR)));

    seen.listed(newest, Revision(7));
    seen.advance(Revision(7), Stamp(2 * HOUR));
    assert_eq!(seen.waited_ms(Stamp(DAY)), 0);
    seen.advance(Revision(8), Stamp(DAY));
    seen.listed(newest, Revision(8));
    assert!(!seen.is_overdue(Stamp(DAY + HOUR)) && seen.is_overdue(Stamp(DAY + 3 * HOUR)));

    let mut restarted = Observation::default();
    restarted.listed(newest, Revision(8));
    assert!(restarted.is_overdue(Stamp(DAY)));
}
