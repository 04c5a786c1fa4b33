//! Removing one backup, or a store.

use reeve_domain::backup::restore::Point;
use reeve_domain::backup::retention::remove;
use reeve_domain::backup::store::{self, in_use};
use reeve_domain::cluster::version;
use reeve_domain::machine::operation::{Goal, Status};
use reeve_domain::{Command, backup};

use super::fixture::*;
use super::store_copies::copy;
use crate::fixture::{TestCluster, name};

#[test]
fn removing_a_backup_is_refused_under_a_legal_hold_or_if_it_is_in_use_or_the_last_one() {
    let mut world = cluster();
    let [old, new] = [(); 2].map(|()| world.back_up(1));
    assert_refused(world.start_remove(2, &old, true), "has no backup");
    let unconfirmed = world.start(|operation| {
        backup::Command::Remove(remove::Start {
            tenant: tenant(1),
            operation,
            backup: old.clone(),
            confirm: "bach-mai".to_owned(),
            force: true,
        })
    });
    assert_refused(unconfirmed, "cho-ray");
    world.hold(1, true);
    assert_refused(world.start_remove(1, &old, true), "legal hold");
    world.hold(1, false);
    let restore = world.start_restore(1, Point::Backup(old.clone())).unwrap();
    assert_refused(world.start_remove(1, &old, true), "is using backup");
    world.finish(&restore);

    // While `new` is being removed, `old` counts as the only usable backup.
    let failed = world.start_remove(1, &new, false).unwrap();
    assert_refused(world.start_remove(1, &old, false), "only usable backup");
    assert_refused(world.start_restore(1, Point::Backup(new.clone())), "has no backup");
    world.fail_at(&failed, Goal::DeleteBackups, "BACKUP_STORE");
    let again = world.start_remove(1, &new, false).unwrap();
    assert_eq!(world.finish(&again), Status::Done);
    let left: Vec<_> = world.catalog(1).backups.iter().map(|b| &b.at.id).collect();
    assert_eq!(left, [&old]);

    world.state.cluster.version = version::RELEASE_0_1;
    assert_refused(world.start_remove(1, &old, true), "needs cluster version 10");
}

#[test]
fn removing_the_last_backup_of_a_deleted_tenant_needs_a_group_in_the_region_of_the_store() {
    let mut world = cluster();
    let delete = world.start_delete(1, false).unwrap();
    world.finish(&delete);
    let last = world.catalog(1).latest().unwrap().at.id.clone();
    assert_refused(world.start_remove(1, &last, false), "is deleted");
    world.propose(Command::FenceGroup { group: name("vn-1") });
    assert_refused(world.start_remove(1, &last, true), "no group in region vn");
    world.enrol("vn-2", "vn");
    world.up("vn-2", true);
    announce(&mut world, "vn-2");
    let removal = world.start_remove(1, &last, true).unwrap();
    assert_eq!(world.finish(&removal), Status::Done);
    assert!(world.state.backups.is_empty());

    // The store still holds the tenant's key, so `has_backups` stays true. If the store's folder is later found
    // empty, Reeve can tell that the store is not mounted.
    let store = world.state.backup_stores.keys().next().unwrap().clone();
    assert!(reeve_domain::tenant::erasure::erase::has_backups(&world.state, &store));
}

#[test]
fn a_removal_has_a_consequence_exactly_when_it_needs_force() {
    let mut world = cluster();
    let only = world.back_up(1);
    let last = |world: &TestCluster| remove::consequence(&world.state, &tenant(1), &only);
    assert!(last(&world).unwrap().description.ends_with("is its only usable backup"));
    world.back_up(1);
    assert_eq!(last(&world), None);

    world.backup(add_store("eu", "eu")).unwrap();
    let order =
        |store: &str| store::Remove { name: name(store), force: false, holds_registry_backups: false };
    let found = |world: &TestCluster, store: &str| {
        in_use::consequence(&world.state, &order(store)).map(|one| one.description).unwrap_or_default()
    };
    assert!(found(&world, "vn").ends_with("holds: 2 backups of 1 tenant, audit records"));
    assert_refused(world.backup(backup::Command::RemoveStore(order("vn"))), "--force");
    assert_eq!(found(&world, "eu"), "");
    world.backup(backup::Command::RemoveStore(order("eu"))).unwrap();
    world.backup(backup::Command::AddStore(copy("far", "vn", "vn"))).unwrap();
    assert!(found(&world, "vn").contains("its copy far, which lacks 2 backups of 1 tenant"));
}
