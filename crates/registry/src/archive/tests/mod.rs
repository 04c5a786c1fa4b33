//! Tests of the archive, and their fixtures.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use reeve_domain::audit::{Head, Record, RecordFields, append};
use reeve_domain::cluster::registry_restore::RevisionBump;
use reeve_domain::cluster::version::BLOCK_FILE;
use reeve_domain::machine::operation::{Kind, Operation, Priority, Status};
use reeve_domain::values::Slug;
use reeve_domain::{Epoch, Event, OperationId, Revision, Stamp, State, TenantId, Versions};
use reeve_storage::files::open_to_others;

use super::store::UNSYNCED_MAX;
use super::worker::JobSender;
use super::{Archive, ArchiveError, Change, CheckCursor, Cipher, watermark};

mod backfill;
mod background_open;
mod block_file;
mod flips;
#[cfg(test)]
pub(super) mod golden;
mod index_pages;
mod snapshot_order;
mod write_failures;

/// A cipher that authenticates a value and its `aad`, but does not encrypt.
struct ChecksumCipher;

impl Cipher for ChecksumCipher {
    fn seal(&self, aad: &[u8], plain: &[u8]) -> Result<Vec<u8>, String> {
        let tag = reeve_domain::digest::of_bytes(&[aad, plain]);
        Ok([plain, &tag].concat())
    }

    fn open(&self, aad: &[u8], sealed: &[u8]) -> Result<Vec<u8>, String> {
        let (plain, tag) =
            sealed.split_at_checked(sealed.len().saturating_sub(32)).ok_or("the value is too short")?;
        let own = reeve_domain::digest::of_bytes(&[aad, plain]);
        (own == tag).then(|| plain.to_vec()).ok_or_else(|| "the checksum does not match".to_owned())
    }
}

/// A `ChecksumCipher` that passes each `aad` and value to a hook before it seals them. If the hook returns false,
/// `seal` fails.
struct HookedCipher<F>(F);

impl<F: Fn(&[u8], &[u8]) -> bool + Send + Sync> Cipher for HookedCipher<F> {
    fn seal(&self, aad: &[u8], plain: &[u8]) -> Result<Vec<u8>, String> {
        match (self.0)(aad, plain) {
            true => ChecksumCipher.seal(aad, plain),
            false => Err("the test's hook refused the write".to_owned()),
        }
    }

    fn open(&self, aad: &[u8], sealed: &[u8]) -> Result<Vec<u8>, String> {
        ChecksumCipher.open(aad, sealed)
    }
}

/// The `aad` of the store's coverage.
const KNOWN: &[u8] = b"archive/meta/known";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Generates changes with audit records. Also builds a `State` whose audit chain ends at the last generated record.
#[derive(Default)]
struct ChangeGenerator {
    head: Head,
    revision: u64,
}

impl ChangeGenerator {
    fn record(&mut self, shard: &str) -> Record {
        self.revision += 1;
        let shown = RecordFields {
            version: 0,
            shard: shard.to_owned(),
            sequence: 0,
            stamp: Stamp(self.revision),
            revision: Revision(self.revision),
            actor: "founder".to_owned(),
            certificate: None,
            action: "region.create".to_owned(),
            resource: format!("region/r{}", self.revision),
            outcome: "done".to_owned(),
            reason: String::new(),
            request_id: String::new(),
            trace_id: String::new(),
            before: [0; 32],
            after: [1; 32],
            salt: [2; 16],
            personal: Vec::new(),
            previous: [0; 32],
        };
        append(&mut self.head, shown)
    }

    fn change(&mut self) -> Change {
        self.change_of("fleet")
    }

    fn change_of(&mut self, shard: &str) -> Change {
        let record = self.record(shard);
        Change {
            revision: Revision(self.revision),
            events: [Event::Node].into(),
            record: Some(record.into()),
            retired: vec![],
        }
    }

    fn changes(&mut self, count: usize) -> Vec<Change> {
        (0..count).map(|_| self.change()).collect()
    }

    fn state(&self) -> Arc<State> {
        let mut state = State { revision: Revision(self.revision), ..State::default() };
        state.heads.insert("fleet".into(), self.head);
        Arc::new(state)
    }
}

fn operation(number: u64) -> Operation {
    Operation {
        id: OperationId::from_random(number),
        kind: Kind::Onboard,
        status: Status::Done,
        tenant: TenantId::from_random(number),
        slug: Slug::parse("cho-ray").unwrap(),
        steps: vec![],
        cursor: 0,
        epoch: Epoch(1),
        reason: String::new(),
        detail: String::new(),
        actor: String::new(),
        created: Stamp(number),
        ended: Some(Stamp(number + 1)),
        parent: None,
        children: vec![],
        locks: vec![],
        wait: None,
        wanted: None,
        ends_all: false,
        drop_slots: false,
        priority: Priority::Normal,
        entered: None,
        modified: Revision(number),
        task: None,
    }
}

fn open(dir: &Path) -> Archive {
    open_at(dir, Versions::KNOWN.max)
}

/// Opens the archive with the given cluster version.
fn open_at(dir: &Path, version: u32) -> Archive {
    let archive = Archive::open(dir.join("archive"), Arc::new(ChecksumCipher)).unwrap();
    archive.reach(&at(version)).unwrap();
    archive.settle().unwrap();
    archive
}

fn at(version: u32) -> State {
    let mut state = State::default();
    state.cluster.version = version;
    state
}

/// Runs a full check, as a node does after it starts.
fn checked(archive: &Archive) -> Result<(), ArchiveError> {
    let mut reading = CheckCursor::default();
    while !reading.is_done {
        reading = archive.check(reading)?;
    }
    Ok(())
}

fn follow(archive: &Archive, fleet: &ChangeGenerator) {
    let state = fleet.state();
    archive.follow(move || state.clone()).unwrap();
}

fn write(archive: &Archive, changes: &[Change]) {
    for change in changes {
        archive.write(change.clone()).unwrap();
    }
}

/// Closes the archive so that it can be opened again. Waits until the archive's thread has released the store.
fn close(archive: Archive) {
    let Archive { shared, jobs } = archive;
    drop(jobs);
    while Arc::strong_count(&shared) > 1 {
        std::thread::yield_now();
    }
    let locked = shared.store().unwrap().dir.join("sled/db");
    drop(shared);
    // Wait for the file lock, which sled's threads may hold a moment longer. If another test has just forked, its
    // child process may also have inherited the lock.
    let locked = std::fs::File::open(locked).unwrap();
    while locked.try_lock().is_err() {
        std::thread::yield_now();
    }
}

#[test]
fn flushed_changes_survive_a_restart() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let changes = fleet.changes(700);
    let archive = open(dir.path());
    write(&archive, &changes);
    archive.flush_durable().unwrap();
    close(archive);

    let archive = open(dir.path());
    follow(&archive, &fleet);
    let records = archive.records("fleet", 600, 50).unwrap();
    assert_eq!(records[0], **changes[599].record.as_ref().unwrap());
    assert_eq!(records.len(), 50);
    assert_eq!(archive.records("fleet", 690, 100).unwrap().len(), 11);
    assert_eq!(archive.records("fleet", 701, 100).unwrap().len(), 0);
    assert_eq!(archive.changes(Revision(1), 1_000).unwrap(), changes);
    assert_eq!(archive.events(Revision(699), 10).unwrap(), [(Revision(700), [Event::Node].into())]);
    assert!(archive.is_complete());
}

#[test]
fn writes_are_synced_without_waiting_for_a_snapshot() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let archive = open_at(dir.path(), BLOCK_FILE - 1);
    let mut changes = fleet.changes(600);
    for change in &mut changes {
        change.events = vec![Event::Node; 1_000].into();
    }
    write(&archive, &changes);
    assert!(archive.is_complete());
    let unsynced = archive.shared.store().unwrap().unsynced.load(Ordering::Relaxed);
    assert!(unsynced < UNSYNCED_MAX, "{unsynced} bytes are not synced");
}

#[test]
fn reading_stored_changes_does_not_wait_for_the_writer() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let changes = fleet.changes(20);
    let archive = open(dir.path());
    write(&archive, &changes[..10]);
    archive.flush_durable().unwrap();
    write(&archive, &changes[10..]);
    // A second handle on the store, with no writer thread.
    let nobody = JobSender::new(std::sync::mpsc::sync_channel(0).0, std::thread::current());
    let deaf = Archive { shared: archive.shared.clone(), jobs: Arc::new(nobody) };
    deaf.shared.queued.fetch_add(1, Ordering::SeqCst);
    assert_eq!(deaf.changes(Revision(3), 8).unwrap(), changes[2..10]);
    assert!(matches!(deaf.changes(Revision(3), 19), Err(ArchiveError::Stopped)));
    assert_eq!(archive.changes(Revision(3), 19).unwrap(), changes[2..]);
}

#[test]
fn reads_across_a_gap_fail_until_it_is_filled() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let changes = fleet.changes(30);
    let archive = open(dir.path());
    write(&archive, &changes[..10]);
    write(&archive, &changes[20..]);
    follow(&archive, &fleet);

    assert_eq!(archive.records("fleet", 1, 10).unwrap().len(), 10);
    for from in [1, 11, 15] {
        let refused = archive.records("fleet", from, 20);
        assert!(matches!(refused, Err(ArchiveError::Incomplete { to: 30, .. })), "{from}: {refused:?}");
    }
    assert_eq!(archive.records("fleet", 21, 20).unwrap().len(), 10);
    assert_eq!(archive.gap().unwrap(), Some((Revision(11), Revision(20))));
    let unknown = OperationId::from_random(1);
    assert!(matches!(archive.operation(&unknown), Err(ArchiveError::Incomplete { .. })));

    write(&archive, &changes[10..20]);
    assert_eq!(archive.records("fleet", 1, 100).unwrap().len(), 30);
    assert!(archive.is_complete());
    assert_eq!(archive.operation(&unknown).unwrap(), None);
}

#[test]
fn an_archive_that_ends_before_the_state_has_a_gap() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let changes = fleet.changes(9);
    let archive = open(dir.path());
    write(&archive, &changes[..6]);
    follow(&archive, &fleet);
    assert!(matches!(archive.records("fleet", 1, 100), Err(ArchiveError::Incomplete { from: 7, to: 9, .. })));
    assert_eq!(archive.gap().unwrap(), Some((Revision(7), Revision(9))));
}

#[test]
fn revisions_that_a_restore_skipped_are_not_a_gap() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let before = fleet.changes(4);
    fleet.revision += 1_000_000;
    let after = fleet.changes(3);
    let mut state = State::clone(&fleet.state());
    state.revision_bumps = vec![RevisionBump { from: Revision(5), to: Revision(1_000_004) }];
    let state = Arc::new(state);
    let follow = |archive: &Archive| {
        let state = state.clone();
        archive.follow(move || state.clone()).unwrap();
    };
    let archive = open(dir.path());
    follow(&archive);
    assert_eq!(archive.gap().unwrap(), Some((Revision(1), Revision(4))));
    write(&archive, &before);
    assert_eq!(archive.gap().unwrap(), Some((Revision(1_000_005), Revision(1_000_007))));
    write(&archive, &after);
    assert!(archive.is_complete());
    let all = [before, after.clone()].concat();
    assert_eq!(archive.changes(Revision(1), 100).unwrap(), all);
    assert_eq!(archive.changes(Revision(77), 100).unwrap(), after);
    assert_eq!(archive.changes(Revision(1_000_008), 100).unwrap(), []);
    assert_eq!(archive.records("fleet", 1, 100).unwrap().len(), 7);
    archive.flush_durable().unwrap();
    close(archive);
    let archive = open(dir.path());
    assert!(archive.is_complete());
    assert_eq!(archive.changes(Revision(1), 100).unwrap(), all);

    // The read below asks for 100 changes. The store's last revision is far above 100, but the store holds only seven
    // changes. The read must notice the shortfall and wait for the two queued changes.
    let later = fleet.changes(2);
    write(&archive, &later);
    assert_eq!(archive.changes(Revision(1), 100).unwrap(), [all, later].concat());
}

#[test]
fn a_lost_tail_is_detected_and_the_archive_is_set_aside() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let archive = open(dir.path());
    write(&archive, &fleet.changes(5));
    archive.flush_durable().unwrap();
    close(archive);
    watermark::write(&dir.path().join("archive"), 6).unwrap();

    let archive = open(dir.path());
    follow(&archive, &fleet);
    assert!(archive.records("fleet", 1, 1).is_err());
    assert_eq!(archive.gap().unwrap(), Some((Revision(1), Revision(5))));
    let aside: Vec<_> = std::fs::read_dir(dir.path())
        .unwrap()
        .map(|entry| entry.unwrap())
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("archive.aside-"))
        .collect();
    assert_eq!(aside.len(), 1);
    assert_eq!(open_to_others(&aside[0].path()).unwrap(), Vec::<String>::new());
}

#[test]
fn changes_fetched_again_in_different_batches_replace_the_old_blocks() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let changes = fleet.changes(40);
    let archive = open(dir.path());
    write(&archive, &changes);
    archive.flush_durable().unwrap();
    for portion in [7, 11, 40, 1] {
        archive.shared.store().unwrap().miss(&[(1, 40)]).unwrap();
        for some in changes.chunks(portion) {
            write(&archive, some);
            archive.flush_durable().unwrap();
        }
        assert_eq!(archive.changes(Revision(1), 100).unwrap(), changes, "{portion} at once");
    }
    follow(&archive, &fleet);
    assert_eq!(archive.records("fleet", 1, 100).unwrap().len(), 40);
    close(archive);
    assert_eq!(open(dir.path()).changes(Revision(1), 100).unwrap(), changes);
}

fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_folder(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

#[test]
fn an_archive_is_incomplete_until_it_catches_up_with_an_installed_snapshot() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let changes = fleet.changes(20);
    let archive = open(dir.path());
    write(&archive, &changes[..5]);
    assert!(archive.seems_complete());
    archive.reach(&fleet.state()).unwrap();
    assert!(!archive.seems_complete(), "the archive must be incomplete even before the gap is recorded");
    assert!(archive.gap().unwrap().is_some());
    assert!(!archive.seems_complete());
    write(&archive, &changes[5..]);
    assert!(archive.gap().unwrap().is_none());
    assert!(archive.seems_complete());
}

/// Copies the folder as it would be if the process were killed now.
fn after_a_kill(dir: &Path) -> tempfile::TempDir {
    let left = tempfile::tempdir().unwrap();
    copy_folder(&dir.join("archive"), &left.path().join("archive"));
    left
}
