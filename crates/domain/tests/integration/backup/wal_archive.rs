//! Tests the reports that primaries send about their WAL archives, and the resulting restore window and alerts.

use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::{Point, Recover, Source, window};
use reeve_domain::backup::wal_archive::{self, ArchiveRef, Contents, REFRESH_MS, Range, Report, ReportBody};
use reeve_domain::backup::{self, store};
use reeve_domain::machine::operation::Task;
use reeve_domain::monitoring::alert::Kind;
use reeve_domain::{Command, OperationId, Stamp};

use super::fixture::{DAY, HOUR, announce, assert_refused, cluster, folder_store, tenant};
use crate::fixture::{TestCluster, name};

/// A cluster in which the region `vn` has a second group and a store that keeps WAL.
pub fn archiving() -> TestCluster {
    let mut world = cluster();
    world.enrol("vn-2", "vn");
    world.up("vn-2", true);
    announce(&mut world, "vn-2");
    add_store(&mut world, "wal");
    world
}

fn add_store(world: &mut TestCluster, store: &str) {
    let add = store::Add { pitr_days: Some(7), ..folder_store(store, "vn") };
    world.backup(backup::Command::AddStore(add)).unwrap();
}

/// Builds the report that the primary of `group` sends about an archive that is still growing. The ranges are in
/// milliseconds.
pub fn report(world: &TestCluster, group: &str, ranges: &[(u64, u64)]) -> Report {
    let ranges = ranges.iter().map(|(from, until)| Range { from: Stamp(*from), until: Stamp(*until) });
    let contents = Contents { ranges: ranges.collect(), is_growing: true, missing: None };
    Report {
        agent: name(group),
        archive: wal_archive::wanted(&world.state, &world.state.groups[&name(group)], 42).unwrap(),
        body: ReportBody::Status { contents: Some(contents), error: None },
    }
}

pub fn send(world: &mut TestCluster, report: Report) {
    world.backup(backup::Command::ReportWalArchive(report)).unwrap();
}

pub fn at(ms: u64) -> Point {
    Point::Time(ms as i64 * 1_000)
}

/// Cancels a restore. Returns the WAL archive that the restore would have read, if any.
pub fn archive_of(world: &mut TestCluster, operation: &OperationId) -> Option<ArchiveRef> {
    let Some(Task::Restore(restore)) = world.op(operation).task.as_deref().cloned() else {
        panic!("not a restore");
    };
    world.cancel(operation);
    world.finish(operation);
    match restore.source {
        Source::Archive { archive, .. } => Some(archive),
        _ => None,
    }
}

#[test]
fn only_times_in_the_window_are_accepted() {
    let mut world = archiving();
    let start = world.now;
    assert_refused(world.start_restore(1, at(start)), "has not finished a base backup");
    assert_refused(world.start_restore(3, at(start)), "no backup store");
    world.now += 4 * HOUR;
    let ranges = [(start + HOUR, start + 2 * HOUR), (start + 3 * HOUR, start + 3 * HOUR)];
    let listed = report(&world, "vn-1", &ranges);
    send(&mut world, listed.clone());
    for time in [start + HOUR, start + 2 * HOUR, world.now] {
        let operation = world.start_restore(1, at(time)).unwrap();
        assert_eq!(archive_of(&mut world, &operation).as_ref(), Some(&listed.archive));
    }
    for time in [start + HOUR - 1, start + 2 * HOUR + 1] {
        assert_refused(world.start_restore(1, at(time)), "outside the window");
    }
    assert_refused(world.start_restore(1, at(world.now + DAY)), "in the future");

    let is_open = |world: &TestCluster| {
        let tenant = world.state.find_tenant("cho-ray").unwrap();
        reeve_domain::backup::restore::window::why_closed(&world.state, tenant, Stamp(world.now)).is_none()
    };
    world.propose(crate::group::silence::command(&["vn-1"], &[]));
    assert!(
        !is_open(&world),
        "the restore window must not reach the present while the primary sends no heartbeats"
    );
    world.propose(crate::group::silence::command(&[], &["vn-1"]));
    assert!(is_open(&world));

    // Without a newer report, the window ends at the last reported time.
    world.now += HOUR;
    assert_refused(world.start_restore(1, at(world.now)), "has not reported lately");
    assert_eq!(world.alerting(Kind::WalArchiveStalled), ["vn-1"]);
}

#[test]
fn archive_growth_is_committed_rarely_but_an_error_is_committed_at_once() {
    let mut world = archiving();
    let start = world.now;
    let first = report(&world, "vn-1", &[(start, start)]);
    assert!(wal_archive::is_news(&world.state, &first, Stamp(world.now)));
    send(&mut world, first);
    let grown = report(&world, "vn-1", &[(start, start + 1)]);
    assert!(!wal_archive::is_news(&world.state, &grown, Stamp(world.now)));
    assert!(wal_archive::is_news(&world.state, &grown, Stamp(world.now + REFRESH_MS)));

    let with = |contents, error| Report { body: ReportBody::Status { contents, error }, ..grown.clone() };
    let gap = Contents { missing: Some("000000010000000000000007".to_owned()), ..Contents::default() };
    for (trouble, kind) in [
        (with(None, Some("the store is down".to_owned())), Kind::WalArchiveStalled),
        (with(Some(gap), None), Kind::WalSegmentMissing),
    ] {
        assert!(world.alerting(kind).is_empty());
        assert!(wal_archive::is_news(&world.state, &trouble, Stamp(world.now)));
        send(&mut world, trouble);
        assert_eq!(world.alerting(kind), ["vn-1"]);
        assert!(
            window::why_closed(&world.state, &world.state.tenants[&tenant(1)], Stamp(world.now)).is_some()
        );
    }
    send(&mut world, with(None, Some("it is too old".to_owned())));
    let other = with(None, Some("the store is down".to_owned()));
    assert!(!wal_archive::is_news(&world.state, &other, Stamp(world.now)));
    assert!(wal_archive::is_news(&world.state, &other, Stamp(world.now + 30_000)));
    let ReportBody::Status { contents, .. } = grown.body.clone() else {
        unreachable!();
    };
    send(&mut world, with(contents, Some("a base backup failed".to_owned())));
    let ReportBody::Status { contents, .. } = report(&world, "vn-1", &[(start, start + 2)]).body else {
        unreachable!();
    };
    let longer = with(contents, Some("a base backup failed".to_owned()));
    assert!(wal_archive::is_news(&world.state, &longer, Stamp(world.now + 30_000)));
    let foreign = Report { agent: name("vn-2"), ..grown };
    assert!(world.backup(backup::Command::ReportWalArchive(foreign)).is_err());
}

#[test]
fn the_archive_in_a_former_store_is_restorable_until_it_expires() {
    let mut world = archiving();
    let start = world.now;
    let former = report(&world, "vn-1", &[(start, start + 10)]);
    send(&mut world, former.clone());
    add_store(&mut world, "newer");
    let expired = |world: &TestCluster| {
        let group = &world.state.groups[&name("vn-1")];
        wal_archive::expired(&world.state, group, Stamp(world.now)).map(|archive| archive.at.clone())
    };
    world.now += 6 * DAY;
    let operation = world.start_restore(1, at(start + 5)).unwrap();
    assert_eq!(archive_of(&mut world, &operation).as_ref(), Some(&former.archive));
    assert_eq!(expired(&world), None);
    world.now += 2 * DAY;
    assert_eq!(expired(&world).as_ref(), Some(&former.archive));
    let deleted = Report { body: ReportBody::Deleted, ..former };
    send(&mut world, deleted);
    assert_refused(world.start_restore(1, at(start + 5)), "cannot be restored to any time");
}

/// Starts and cancels a restore of tenant 1. Returns the restore's target time, and whether replay may stop early if
/// the archive ends before that time.
fn target_of(world: &mut TestCluster, point: Point) -> (Option<i64>, bool) {
    let operation = world.start_restore(1, point).unwrap();
    let Some(Task::Restore(restore)) = world.op(&operation).task.as_deref().cloned() else {
        panic!("not a restore");
    };
    archive_of(world, &operation);
    match restore.source {
        Source::Archive { micros, or_end, .. } => (micros, or_end),
        source => panic!("{source:?}"),
    }
}

#[test]
fn a_former_archive_is_read_beyond_its_last_report_until_its_end_is_known() {
    let mut world = archiving();
    assert_refused(world.start_restore(1, Point::LatestTime), "cannot be restored to any time");
    let start = world.now;
    let former = report(&world, "vn-1", &[(start, start + 10)]);
    send(&mut world, former.clone());
    assert_eq!(target_of(&mut world, Point::LatestTime), (None, false));
    world.now += HOUR;
    let mut last = report(&world, "vn-1", &[(start, start + HOUR)]);
    add_store(&mut world, "newer");
    world.now += HOUR;
    let operation = world.start_restore(1, at(start + HOUR + 1)).unwrap();
    assert_eq!(archive_of(&mut world, &operation).as_ref(), Some(&former.archive));
    assert_eq!(target_of(&mut world, Point::LatestTime), (None, false));

    if let ReportBody::Status { contents: Some(contents), .. } = &mut last.body {
        contents.is_growing = false;
    }
    assert!(wal_archive::is_news(&world.state, &last, Stamp(world.now)));
    send(&mut world, last);
    assert_refused(world.start_restore(1, at(start + HOUR + 1)), "outside the window");
    let end = (start + HOUR) as i64 * 1_000;
    assert_eq!(target_of(&mut world, at(start + HOUR)), (Some(end), false));
    assert_eq!(target_of(&mut world, Point::LatestTime), (Some(end), true));
}

#[test]
fn recovery_from_a_lost_group_uses_the_archive_unless_a_backup_is_newer_or_is_requested() {
    let mut world = archiving();
    let listed = report(&world, "vn-1", &[(world.now, world.now)]);
    send(&mut world, listed.clone());
    world.back_up(1);
    world.now += HOUR;
    world.back_up(2);
    world.propose(Command::FenceGroup { group: name("vn-1") });
    for (number, from_backup, is_from_archive) in [(1, false, true), (1, true, false), (2, false, false)] {
        let recover = |operation| {
            backup::Command::Recover(Recover {
                tenant: tenant(number),
                operation,
                from: name("vn-1"),
                to: name("vn-2"),
                from_backup,
                accept_differences: Accept::Nothing,
            })
        };
        let operation = world.start(recover).unwrap();
        assert_eq!(archive_of(&mut world, &operation).is_some(), is_from_archive, "{number}");
    }
}
