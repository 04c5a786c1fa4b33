//! Tests how group members check a backup store before it is added, and how one store is copied to another.

use std::collections::BTreeSet;

use reeve_domain::backup::store::check::{Outcome, Verdict};
use reeve_domain::backup::store::copy::{LAG_MAX_MS, Lag, Report, Round};
use reeve_domain::backup::{Command, store, wal_archive};
use reeve_domain::machine::operation::{self, Goal, StepResult};
use reeve_domain::monitoring::alert::Kind;
use reeve_domain::{BackupId, OperationId, Stamp};

use super::fixture::*;
use super::wal_archive::{archiving, at, report, send};
use crate::fixture::{TestCluster, name};

pub fn copy(store: &str, of: &str, region: &str) -> store::Add {
    store::Add { pitr_days: None, copy_of: Some(name(of)), ..folder_store(store, region) }
}

pub fn copied(agent: &str, store: &str, copied: &[&BackupId], lost: &[&BackupId]) -> Report {
    let set = |ids: &[&BackupId]| ids.iter().copied().cloned().collect();
    Report {
        agent: name(agent),
        store: name(store),
        round: Round::Backups { copied: set(copied), lost: set(lost) },
        error: None,
    }
}

pub fn answer(world: &TestCluster, agent: &str, seen: &[&str]) -> store::check::Report {
    store::check::Report {
        agent: name(agent),
        check: world.state.store_checks.values().next().unwrap().id.clone(),
        outcome: Outcome { seen: seen.iter().map(|member| name(member)).collect(), ..Default::default() },
    }
}

fn verdicts(world: &TestCluster, heard: &[&str]) -> Vec<Verdict> {
    let check = world.state.store_checks.values().next().unwrap();
    let verdicts = check.verdicts(&world.state, &world.liveness_of(heard), Stamp(world.now));
    verdicts.into_iter().map(|(_, verdict)| verdict).collect()
}

fn is_asked(world: &TestCluster, agent: &str) -> bool {
    store::check::open_to(&world.state, &name(agent), Stamp(world.now)).count() > 0
}

/// A cluster with the groups vn-1 and vn-2, the store `wal`, and the store `far`, which is a copy of `wal`.
fn with_copy() -> TestCluster {
    let mut world = archiving();
    world.backup(Command::AddStore(copy("far", "wal", "vn"))).unwrap();
    world
}

fn lag(world: &TestCluster) -> Lag {
    store::copy::lag(&world.state, &world.state.backup_stores[&name("far")], Stamp(world.now)).unwrap()
}

/// Returns the ids of the backups that an agent should copy, and the number of WAL archives that it should copy.
fn work(world: &TestCluster, agent: &str) -> (Vec<BackupId>, usize) {
    let orders = store::copy::orders(&world.state, &name(agent), Stamp(world.now));
    let backups = orders.iter().flat_map(|order| &order.backups);
    (
        backups.map(|backup| backup.at.id.clone()).collect(),
        orders.iter().map(|order| order.archives.len()).sum(),
    )
}

fn archive(world: &mut TestCluster, group: &str) -> Report {
    let archived = report(world, group, &[(world.now, world.now)]);
    let folders = BTreeSet::from([archived.archive.folder()]);
    send(world, archived);
    let as_of = Stamp(world.now);
    Report { round: Round::Archives { folders, as_of }, ..copied(group, "far", &[], &[]) }
}

fn say(world: &mut TestCluster, report: Report) {
    assert!(store::copy::is_news(&world.state, &report));
    world.backup(Command::ReportStoreCopy(report)).unwrap();
}

fn remove(store: &str, force: bool) -> Command {
    let name = name(store);
    Command::RemoveStore(store::Remove { name, force, holds_registry_backups: false })
}

#[test]
fn a_store_check_saves_no_settings_and_passes_if_members_see_each_others_markers() {
    for (seen, passes) in [(&["vn-1"][..], true), (&[], false)] {
        let mut world = archiving();
        let stores = world.state.backup_stores.clone();
        world.backup(Command::CheckStore(folder_store("new", "vn"))).unwrap();
        assert!(!is_asked(&world, "eu-1"));
        world.backup(Command::ReportStoreCheck(answer(&world, "vn-1", &[]))).unwrap();
        assert_eq!(verdicts(&world, &[]), [Verdict::Passed, Verdict::Pending]);
        assert!(is_asked(&world, "vn-1"), "vn-1 must keep its marker until vn-2 has answered");
        world.backup(Command::ReportStoreCheck(answer(&world, "vn-2", seen))).unwrap();
        for verdict in verdicts(&world, &[]) {
            assert_eq!(verdict == Verdict::Passed, passes, "{verdict:?}");
        }
        assert!(!is_asked(&world, "vn-1"));
        assert_eq!(world.state.backup_stores, stores);
        world.backup(add_store("new", "vn")).unwrap();
        assert!(world.state.store_checks.is_empty());
    }
}

#[test]
fn a_member_is_not_checked_if_its_agent_is_too_old_sends_no_heartbeats_or_answers_late() {
    let mut world = archiving();
    world.up("vn-1", true);
    world.backup(Command::CheckStore(folder_store("new", "vn"))).unwrap();
    let shown = |world: &TestCluster, heard| format!("{:?}", verdicts(world, heard));
    assert!(shown(&world, &[]).contains("too old") && !is_asked(&world, "vn-1"));
    world.now += 20_000;
    assert!(shown(&world, &["vn-2"]).contains("Pending"));
    assert!(shown(&world, &[]).contains("NotChecked(\"its agent sends no heartbeats"));
    world.now += store::check::TIMEOUT_MS;
    world.backup(Command::ReportStoreCheck(answer(&world, "vn-2", &[]))).unwrap();
    assert!(shown(&world, &["vn-2"]).contains("NotChecked(\"its agent did not answer"));
}

#[test]
fn an_agent_that_connects_during_a_check_does_not_fail_it() {
    let mut world = archiving();
    world.up("vn-1", true);
    world.backup(Command::CheckStore(folder_store("new", "vn"))).unwrap();
    world.backup(Command::ReportStoreCheck(answer(&world, "vn-2", &["vn-2"]))).unwrap();
    announce(&mut world, "vn-1");
    assert!(!is_asked(&world, "vn-1"), "vn-2 has deleted its marker");
    assert!(matches!(verdicts(&world, &["vn-1", "vn-2"])[..], [Verdict::NotChecked(_), Verdict::Passed]));
}

#[test]
fn only_a_members_first_answer_to_a_check_counts() {
    let mut world = archiving();
    world.backup(Command::CheckStore(folder_store("new", "vn"))).unwrap();
    let [mut failed, mut skipped, again] = ["vn-1", "vn-2", "vn-1"].map(|agent| answer(&world, agent, &[]));
    (failed.outcome.error, skipped.outcome.skipped) = (Some("full".into()), Some("empty".into()));
    for report in [failed, again, skipped] {
        world.backup(Command::ReportStoreCheck(report)).unwrap();
    }
    let expected = [Verdict::Failed("full".into()), Verdict::NotChecked("empty".into())];
    assert_eq!(verdicts(&world, &[]), expected);
}

#[test]
fn a_copy_needs_a_separate_location_and_exactly_one_original_in_the_same_region() {
    let mut world = with_copy();
    let (url, pitr_days) = ("file:///mnt/vn".to_owned(), Some(3));
    for (command, why) in [
        (copy("x", "nowhere", "vn"), "no backup store nowhere"),
        (copy("x", "vn", "eu"), "is in region vn"),
        (copy("x", "far", "vn"), "is a copy itself"),
        (copy("x", "wal", "vn"), "has a copy already"),
        (copy("far", "vn", "vn"), "exists already"),
        (copy("vn", "wal", "vn"), "exists already"),
        (store::Add { url, ..copy("x", "vn", "vn") }, "a place of its own"),
        (store::Add { pitr_days, ..folder_store("far", "vn") }, "window of its original"),
    ] {
        assert_refused(world.backup(Command::AddStore(command)), why);
    }
    // After the settings of both stores change, `far` is still a copy and has the same restore window as `wal`.
    for (store, pitr_days) in [("far", None), ("wal", pitr_days)] {
        let command = store::Add { pitr_days, ..folder_store(store, "vn") };
        world.backup(Command::AddStore(command)).unwrap();
    }
    assert_eq!(world.state.backup_stores[&name("far")].pitr_days, 3);
    assert_eq!(store::current(&world.state, &name("vn")).unwrap().name, name("wal"));
    world.up("vn-2", true);
    assert_refused(world.backup(Command::AddStore(copy("x", "vn", "vn"))), "vn-2");
}

#[test]
fn each_group_copies_its_own_backups_and_another_group_takes_over_from_a_fenced_group() {
    let mut world = with_copy();
    let older = world.back_up(1);
    world.now += HOUR;
    let newer = world.back_up(2);
    archive(&mut world, "vn-1");
    archive(&mut world, "vn-2");
    assert_eq!(work(&world, "vn-1"), (vec![newer.clone(), older.clone()], 1));
    assert_eq!(work(&world, "vn-2"), (vec![], 1));
    assert_eq!(work(&world, "eu-1"), (vec![], 0));
    let needs_key =
        |world: &TestCluster, agent| store::copy::needs_key(&world.state, &name(agent), &tenant(1));
    assert!(needs_key(&world, "vn-1") && !needs_key(&world, "vn-2"));
    say(&mut world, copied("vn-2", "far", &[&older], &[]));
    assert_eq!(
        lag(&world).pending_backups,
        2,
        "vn-2's report must not count, because vn-1 copies that backup"
    );

    let delete = world.start_delete(2, true).unwrap();
    world.finish(&delete);
    reeve_domain::group::fence(&mut world.state, &name("vn-1")).unwrap();
    assert_eq!(work(&world, "vn-1"), (vec![], 0));
    assert_eq!(work(&world, "vn-2"), (vec![newer, older.clone()], 2));
    say(&mut world, copied("vn-2", "far", &[&older], &[]));
    assert!(!needs_key(&world, "vn-2"));
}

#[test]
fn an_alert_is_raised_when_a_copy_lags_fails_or_loses_a_backup() {
    let mut world = with_copy();
    let alerts = |world: &TestCluster| world.alerting(Kind::BackupCopyBehind) == ["far"];
    let (first, second) = (world.back_up(1), world.back_up(2));
    assert!(!alerts(&world));
    world.now += LAG_MAX_MS + 1_000;
    assert!(alerts(&world));
    say(&mut world, copied("vn-1", "far", &[&first, &second], &[]));
    assert_eq!((alerts(&world), lag(&world).behind_ms), (false, 0));

    let idle = copied("vn-1", "far", &[], &[]);
    assert!(!store::copy::is_news(&world.state, &idle));
    let error = Some("it is full".to_owned());
    say(&mut world, Report { error, ..idle.clone() });
    assert!(alerts(&world));
    say(&mut world, idle);

    let round = archive(&mut world, "vn-2");
    assert_eq!(lag(&world).pending_archives, 1);
    say(&mut world, round.clone());
    assert!(!store::copy::is_news(&world.state, &round) && !alerts(&world));
    world.now += LAG_MAX_MS + 1_000;
    assert!(alerts(&world), "a primary that stops copying its archive must raise the alert");

    say(&mut world, copied("vn-1", "far", &[], &[&first]));
    assert_eq!((lag(&world).pending_backups, lag(&world).pending_archives), (2, 1));
}

#[test]
fn a_copy_replaces_its_removed_original_and_only_copied_data_stays_listed() {
    let mut world = with_copy();
    let (kept, _lost) = (world.back_up(1), world.back_up(1));
    say(&mut world, copied("vn-1", "far", &[&kept], &[]));
    let round = archive(&mut world, "vn-1");
    say(&mut world, round);
    archive(&mut world, "vn-2");

    let mut without_copy = with_copy();
    without_copy.state = world.state.clone();
    without_copy.serial = world.serial;
    without_copy.backup(remove("far", false)).unwrap();
    assert!(without_copy.catalog(1).backups.iter().all(|backup| !backup.copied));

    assert_refused(world.backup(remove("wal", false)), "far is its copy");
    world.backup(remove("wal", true)).unwrap();
    let backups = world.catalog(1).backups.iter();
    let backups: Vec<_> = backups.map(|b| (b.at.store.as_str(), &b.at.id, b.copied)).collect();
    assert_eq!(backups, [("far", &kept, false)]);
    assert_eq!(wal_archive::of(&world.state, &name("vn-1"))[0].at.store, name("far"));
    assert_eq!(wal_archive::of(&world.state, &name("vn-2")), []);
    assert_eq!(store::current(&world.state, &name("vn")).unwrap().name, name("far"));
}

/// Starts a point-in-time restore, which first dumps the tenant as of that time. Returns the operation, and a report
/// that this dump was written to the store's copy.
fn restore_through_copy(world: &mut TestCluster) -> (OperationId, operation::Report) {
    archive(world, "vn-1");
    let restore = world.start_restore(1, at(world.now)).unwrap();
    world.run_until(&restore, Goal::TakeBackup);
    let mut report = world.step_report(&restore, operation::Outcome::Done).unwrap();
    if let Some(StepResult::BackupTaken(taken)) = &mut report.result {
        taken.in_copy = true;
    }
    (restore, report)
}

pub fn backup_in_copy() -> reeve_domain::Command {
    reeve_domain::Command::ReportStep(restore_through_copy(&mut with_copy()).1)
}

#[test]
fn a_backup_that_a_restore_wrote_to_the_copy_is_listed_and_loaded_there() {
    let mut world = with_copy();
    let (restore, report) = restore_through_copy(&mut world);
    world.propose_report(report).outcome.unwrap();
    assert_eq!(world.op(&restore).backups()[0].store, name("far"));
    assert_eq!(world.finish(&restore), operation::Status::Done);
    assert_eq!(world.catalog(1).backups[0].at.store, name("far"));
    assert_eq!(lag(&world).pending_backups, 0);
    assert_refused(world.backup(remove("far", false)), "it holds backups");

    world.backup(remove("wal", true)).unwrap();
    assert_eq!(world.catalog(1).backups.len(), 1);
}

#[test]
fn the_last_backup_in_the_copy_is_kept_until_a_newer_backup_is_copied() {
    let mut world = with_copy();
    let older = world.back_up(1);
    say(&mut world, copied("vn-1", "far", &[&older], &[]));
    world.now += HOUR;
    let newer = world.back_up(1);
    world.set_policy(super::schedule::keep_nothing()).unwrap();
    world.now += 2 * DAY;
    let is_listed = |world: &TestCluster| world.catalog(1).backups.iter().any(|b| b.at.id == older);
    world.run_schedule();
    assert!(is_listed(&world));
    say(&mut world, copied("vn-1", "far", &[&newer], &[]));
    world.run_schedule();
    assert!(!is_listed(&world));
}
