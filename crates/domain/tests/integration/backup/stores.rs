//! Tests adding and removing backup stores, and choosing the store for a new backup.

use reeve_domain::backup::{self, Command, store};
use reeve_domain::machine::operation::{Goal, Outcome};
use reeve_domain::monitoring::alert::Kind;

use super::fixture::*;
use crate::fixture::name;

fn remove(store: &str, force: bool) -> Command {
    Command::RemoveStore(store::Remove { name: name(store), force, holds_registry_backups: false })
}

#[test]
fn a_region_without_a_store_raises_an_alert_and_takes_no_backup() {
    let mut world = cluster();
    assert_eq!(world.alerting(Kind::BackupStoreMissing), ["eu"]);
    assert_refused(world.start_backup(3), "reeve backup store add URL --region eu");
    world.backup(add_store("eu", "eu")).unwrap();
    assert!(world.alerting(Kind::BackupStoreMissing).is_empty());
    world.back_up(3);
}

#[test]
fn new_backups_go_to_the_store_that_was_added_last() {
    let mut world = cluster();
    world.back_up(1);
    world.backup(add_store("second", "vn")).unwrap();
    // Adding `vn` again only updates its settings. New backups still go to `second`.
    world.backup(add_store("vn", "vn")).unwrap();
    world.back_up(1);
    let stores: Vec<&str> = world.catalog(1).backups.iter().map(|b| b.at.store.as_str()).collect();
    assert_eq!(stores, ["vn", "second"]);
}

#[test]
fn a_store_cannot_change_its_location() {
    let mut world = cluster();
    let elsewhere = store::Add { url: "file:///elsewhere".into(), ..folder_store("vn", "vn") };
    let too_long = store::Add { pitr_days: Some(367), ..folder_store("eu", "eu") };
    assert_refused(world.backup(Command::AddStore(elsewhere)), "file:///mnt/vn");
    assert_refused(world.backup(add_store("vn", "eu")), "file:///mnt/vn");
    assert_refused(world.backup(add_store("mars", "mars")), "mars");
    assert_refused(world.backup(Command::AddStore(too_long)), "at most 366");
}

#[test]
fn a_store_with_backups_is_removed_only_by_force_and_never_under_a_legal_hold() {
    let mut world = cluster();
    let backup = world.start_backup(1).unwrap();
    assert_refused(world.backup(remove("vn", true)), "is using it");
    world.finish(&backup);
    assert_refused(world.backup(remove("vn", false)), "--force");
    world.hold(1, true);
    assert_refused(world.backup(remove("vn", true)), "legal hold");
    world.hold(1, false);
    world.backup(remove("vn", true)).unwrap();
    assert!(world.state.backups.is_empty() && world.state.backup_stores.is_empty());
    assert_refused(world.backup(remove("vn", true)), "no backup store vn");
}

#[test]
fn an_agent_may_access_a_backup_only_while_one_of_its_steps_uses_that_backup() {
    let mut world = cluster();
    let operation = world.start_backup(1).unwrap();
    let state = world.state.clone();
    let owners =
        |agent| -> Vec<_> { backup::open_to(&state, &name(agent)).map(|b| b.owner.clone()).collect() };
    assert_eq!(owners("vn-1"), [tenant(1)]);
    assert_eq!(owners("eu-1"), []);
    let without_result = world.report(&operation, Outcome::Done).unwrap();
    assert_refused(without_result.outcome, "result");
    world.fail_at(&operation, Goal::TakeBackup, "DUMP_FAILED");
    assert_eq!(backup::open_to(&world.state, &name("vn-1")).count(), 0);
}

#[test]
fn a_backup_is_refused_if_the_agent_has_not_announced_support_for_the_backup_step() {
    let mut world = cluster();
    world.up("vn-1", true);
    assert_refused(world.start_backup(1), "upgrade agent vn-1");
    world.now += 2 * DAY;
    assert_eq!(world.due(), []);
}
