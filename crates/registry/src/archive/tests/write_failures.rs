//! Tests of an archive that cannot write, for example because its disk is full. They check what the archive reports,
//! and how it recovers.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Instant;

use reeve_domain::{OperationId, Revision, Versions};

use super::{ChangeGenerator, HookedCipher, KNOWN, TIMEOUT, at, follow, write};
use crate::archive::worker::{AGAIN, Job};
use crate::archive::{Archive, ArchiveError, Shared};

/// Simulates a full disk: while `is_full` is set, selected writes fail and are counted.
#[derive(Default)]
struct FullDiskCipher {
    is_full: AtomicBool,
    refused: AtomicU32,
}

impl FullDiskCipher {
    fn fill(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::SeqCst);
    }
}

/// Opens an archive on a simulated disk that is not full yet. After `fill(true)`, some writes fail. `refuses` selects
/// them: it is a prefix of the value's `aad`, which names the sled tree and key.
fn open(dir: &Path, refuses: &'static [u8]) -> (Archive, Arc<FullDiskCipher>) {
    let disk = Arc::new(FullDiskCipher::default());
    let below = disk.clone();
    let takes = move |aad: &[u8], _: &[u8]| {
        let is_refused = below.is_full.load(Ordering::SeqCst) && aad.starts_with(refuses);
        below.refused.fetch_add(is_refused.into(), Ordering::SeqCst);
        !is_refused
    };
    let archive = Archive::open(dir.join("archive"), Arc::new(HookedCipher(takes))).unwrap();
    archive.reach(&at(Versions::KNOWN.max)).unwrap();
    archive.settle().unwrap();
    (archive, disk)
}

const EVERYTHING: &[u8] = b"";

#[test]
fn while_writes_fail_an_operation_lookup_never_returns_not_found() {
    let dir = tempfile::tempdir().unwrap();
    let (archive, disk) = open(dir.path(), EVERYTHING);
    let id = OperationId::from_random(1);
    disk.fill(true);
    assert_eq!(archive.operation(&id).unwrap(), None);
    write(&archive, &ChangeGenerator::default().changes(1));
    assert!(matches!(archive.operation(&id), Err(ArchiveError::Behind)));
}

#[tokio::test]
async fn a_panic_of_the_writing_thread_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let (archive, _) = open(dir.path(), EVERYTHING);
    assert!(!archive.shared.stopped.is_cancelled());
    let closed = Shared::closed(dir.path().join("other"), archive.shared.cipher.clone());
    let crashed = Archive::start(closed, |_| panic!("injected")).unwrap();
    tokio::time::timeout(TIMEOUT, crashed.stopped()).await.unwrap();
}

#[test]
fn while_writes_fail_gaps_are_tracked_but_not_fetched() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let (archive, disk) = open(dir.path(), EVERYTHING);
    disk.fill(true);
    write(&archive, &fleet.changes(10)[..1]);
    follow(&archive, &fleet);
    assert_eq!(archive.gap().unwrap(), Some((Revision(1), Revision(10))));
    assert!(archive.is_behind() && !archive.seems_complete());
    assert_eq!(archive.wanted().unwrap(), None);
    disk.fill(false);
    assert_eq!(archive.wanted().unwrap(), Some((Revision(2), Revision(10))));
}

#[test]
fn a_broken_store_is_replaced_even_if_the_new_one_cannot_store_its_gaps() {
    let dir = tempfile::tempdir().unwrap();
    let (archive, disk) = open(dir.path(), EVERYTHING);
    write(&archive, &ChangeGenerator::default().changes(10));
    archive.flush_durable().unwrap();
    disk.fill(true);
    let broken = archive.shared.store().unwrap();
    let replace = Job::Replace(broken.clone(), "on purpose".to_owned());
    archive.jobs.ask(replace).unwrap();
    archive.flush_durable().unwrap_err();
    assert!(!Arc::ptr_eq(&broken, &archive.shared.store().unwrap()));
    assert_eq!(archive.gap().unwrap(), Some((Revision(1), Revision(10))));
}

#[test]
fn a_failed_flush_of_fetched_changes_is_retried_with_pauses_until_it_succeeds() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let (archive, disk) = open(dir.path(), KNOWN);
    let changes = fleet.changes(10);
    follow(&archive, &fleet);
    archive.settle().unwrap();
    disk.fill(true);
    let began = Instant::now();
    archive.write_all(changes).unwrap();
    assert!((0..200).all(|_| !archive.is_complete()));
    let tries = disk.refused.load(Ordering::SeqCst);
    assert!(tries > 0 && AGAIN * (tries - 1) <= began.elapsed(), "{tries} tries");

    disk.fill(false);
    while !archive.is_complete() {
        assert!(began.elapsed() < TIMEOUT, "the flush was not retried");
    }
}

#[test]
fn a_store_that_breaks_after_its_disk_has_failed_is_not_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let (archive, _) = open(dir.path(), EVERYTHING);
    let broken = archive.shared.store().unwrap();
    broken.fail(std::io::ErrorKind::StorageFull.into());
    let replace = Job::Replace(broken.clone(), "on purpose".to_owned());
    archive.jobs.ask(replace).unwrap();
    assert!(archive.flush_durable().unwrap_err().is_for_good());
    assert!(Arc::ptr_eq(&broken, &archive.shared.store().unwrap()));
}
