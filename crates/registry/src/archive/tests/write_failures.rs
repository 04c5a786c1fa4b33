//! What an archive reports while it cannot write, as on a full disk, and how it recovers.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Instant;

use reeve_domain::{OperationId, Revision, Versions};

use super::{ChangeGenerator, HookedCipher, KNOWN, TIMEOUT, at, follow, write};
use crate::archive::worker::{AGAIN, Job};
use crate::archive::{Archive, ArchiveError};

/// Refuses what is written to some places while it is full, and counts how often.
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

/// An archive, and its disk, which has room so far.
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
fn while_changes_cannot_be_written_nobody_is_told_that_an_operation_never_was() {
    let dir = tempfile::tempdir().unwrap();
    let (archive, disk) = open(dir.path(), EVERYTHING);
    let id = OperationId::from_random(1);
    disk.fill(true);
    assert_eq!(archive.operation(&id).unwrap(), None);
    write(&archive, &ChangeGenerator::default().changes(1));
    assert!(matches!(archive.operation(&id), Err(ArchiveError::Behind)));
}

#[test]
fn while_nothing_can_be_written_an_archive_knows_what_it_lacks_and_asks_for_none_of_it() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let (archive, disk) = open(dir.path(), EVERYTHING);
    disk.fill(true);
    write(&archive, &fleet.changes(10)[..1]);
    follow(&archive, &fleet);
    assert_eq!(archive.gap().unwrap(), Some((Revision(1), Revision(10))));
    assert!(archive.is_behind() && !archive.seems_whole());
    assert_eq!(archive.wanted().unwrap(), None);
    disk.fill(false);
    assert_eq!(archive.wanted().unwrap(), Some((Revision(2), Revision(10))));
}

#[test]
fn a_store_that_breaks_is_replaced_though_the_new_one_cannot_say_what_it_lacks() {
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
fn what_was_fetched_and_cannot_be_flushed_is_tried_again_after_a_pause_and_until_it_can() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let (archive, disk) = open(dir.path(), KNOWN);
    let changes = fleet.changes(10);
    follow(&archive, &fleet);
    archive.settle().unwrap();
    disk.fill(true);
    let began = Instant::now();
    archive.write_all(changes).unwrap();
    assert!((0..200).all(|_| !archive.is_whole()));
    let tries = disk.refused.load(Ordering::SeqCst);
    assert!(tries > 0 && AGAIN * (tries - 1) <= began.elapsed(), "{tries} tries");

    disk.fill(false);
    while !archive.is_whole() {
        assert!(began.elapsed() < TIMEOUT, "it was given up");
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
