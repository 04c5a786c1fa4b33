//! A large archive opens while its node is already serving.

use std::path::Path;
use std::sync::Arc;

use reeve_domain::Revision;

use super::{ChangeGenerator, ChecksumCipher, close, follow, open, write};
use crate::archive::startup_buffer::EARLY_MAX;
use crate::archive::{Archive, ArchiveError, Cipher, QUEUE_MAX, SMALL_BYTES_MAX};

fn open_behind(dir: &Path, cipher: Arc<dyn Cipher>) -> Archive {
    Archive::open_behind(dir.join("archive"), cipher, |error| panic!("{error}")).unwrap()
}

/// A cipher that blocks decryption until the test sets the `OnceLock`.
struct BlockingCipher(std::sync::OnceLock<()>);

impl Cipher for BlockingCipher {
    fn seal(&self, aad: &[u8], plain: &[u8]) -> Result<Vec<u8>, String> {
        ChecksumCipher.seal(aad, plain)
    }

    fn open(&self, aad: &[u8], sealed: &[u8]) -> Result<Vec<u8>, String> {
        self.0.wait();
        ChecksumCipher.open(aad, sealed)
    }
}

#[test]
fn while_the_archive_opens_it_is_incomplete_and_accepts_writes_but_rejects_reads() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let mut changes = fleet.changes(5);
    let archive = open(dir.path());
    write(&archive, &changes);
    archive.flush_durable().unwrap();
    close(archive);

    let slow = Arc::new(BlockingCipher(Default::default()));
    let archive = open_behind(dir.path(), slow.clone());
    assert!(!archive.seems_complete() && !archive.is_complete());
    // Write more changes than the queue holds.
    changes.extend(fleet.changes(QUEUE_MAX + 5));
    write(&archive, &changes[3..]);
    follow(&archive, &fleet);
    assert!(matches!(archive.records("fleet", 1, 10), Err(ArchiveError::Opening)));
    assert!(archive.changes(Revision(1), 10).unwrap_err().passes());

    slow.0.set(()).unwrap();
    futures::executor::block_on(archive.opened());
    assert_eq!(archive.changes(Revision(1), 20).unwrap(), changes[..20]);
    let last = &changes[changes.len() - 1..];
    assert_eq!(archive.changes(last[0].revision, 20).unwrap(), last);
    assert!(archive.is_complete());
}

#[test]
fn if_opening_in_the_background_fails_the_callback_runs_and_flushes_fail() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("archive");
    // Another handle holds the lock.
    let _other = open(dir.path());
    assert!(Archive::open_soon(folder.clone(), Arc::new(ChecksumCipher), drop).is_err());

    let file = std::fs::File::options().write(true).open(folder.join("sled/db"));
    file.unwrap().set_len(SMALL_BYTES_MAX + 1).unwrap();
    let (failed, has_failed) = std::sync::mpsc::channel();
    let archive =
        Archive::open_soon(folder, Arc::new(ChecksumCipher), move |error| failed.send(error).unwrap())
            .unwrap();
    follow(&archive, &ChangeGenerator::default());
    assert!(matches!(has_failed.recv().unwrap(), ArchiveError::Store(_)));
    assert!(matches!(archive.flush_durable(), Err(ArchiveError::Stopped)));
}

/// A large archive normally opens only after `follow` is called. But the node may take a Raft snapshot before then,
/// while it replays its log. The node must flush the archive before the snapshot, so a flush must also open the
/// archive.
#[test]
fn a_flush_opens_the_archive_at_once() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let changes = fleet.changes(700);
    let archive = open_behind(dir.path(), Arc::new(ChecksumCipher));
    write(&archive, &changes);
    archive.flush_durable().unwrap();
    close(archive);
    assert_eq!(open(dir.path()).changes(Revision(1), 1_000).unwrap(), changes);
}

/// Replaying the Raft log may produce more changes than fit in the startup buffer and the write queue. The archive
/// must therefore open when the buffer is full, or the replay would block forever.
#[test]
fn a_full_startup_buffer_opens_the_archive_and_loses_no_change() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let changes = fleet.changes(EARLY_MAX + QUEUE_MAX + 5);
    let archive = open_behind(dir.path(), Arc::new(ChecksumCipher));
    write(&archive, &changes);
    futures::executor::block_on(archive.opened());
    follow(&archive, &fleet);
    for part in changes.chunks(1_000) {
        assert_eq!(archive.changes(part[0].revision, 1_000).unwrap(), part);
    }
}

#[test]
fn changes_buffered_at_shutdown_are_replayed_from_the_log_without_a_gap() {
    let (dir, mut fleet) = (tempfile::tempdir().unwrap(), ChangeGenerator::default());
    let changes = fleet.changes(20);
    let archive = open(dir.path());
    write(&archive, &changes[..5]);
    archive.flush_durable().unwrap();
    close(archive);

    let archive = open_behind(dir.path(), Arc::new(ChecksumCipher));
    write(&archive, &changes[5..]);
    let Archive { shared, jobs } = archive;
    drop(jobs);
    while Arc::strong_count(&shared) > 1 {
        std::thread::yield_now();
    }
    assert!(!shared.opened.is_cancelled(), "the archive was opened after its last handle was dropped");

    let archive = open(dir.path());
    assert_eq!(archive.changes(Revision(1), 20).unwrap(), changes[..5]);
    write(&archive, &changes[3..]);
    follow(&archive, &fleet);
    assert_eq!(archive.changes(Revision(1), 20).unwrap(), changes);
    assert!(archive.seems_complete());
}
