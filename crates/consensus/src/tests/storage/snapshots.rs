//! Tests of the snapshot store alone.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::RaftSnapshotBuilder;
use openraft::storage::RaftStateMachine;
use reeve_domain::cluster::version;
use reeve_domain::{Revision, State};
use reeve_storage::files::open_to_others;

use super::log_store::{NoopSink, open, panicking, walk};
use crate::snapshot::{SnapshotFile, SnapshotStore};
use crate::state_machine::{SharedState, StateMachine};
use crate::types::{SnapshotMeta, log_id};
use reeve_storage::envelope::EnvelopeKey;

#[test]
fn a_payload_with_extra_or_missing_bytes_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap();
    let state = reeve_codec::state::encode(&State::default()).unwrap();
    // The extra bytes: a complete value, an invalid marker, and two truncated strings.
    for more in [&[0xc0][..], &[0xc1], &[0xd9], &[0xd9, 9, b'x']] {
        let mut writer = store.writer(&SnapshotMeta::default()).unwrap();
        writer.write_all(&[&state, more].concat()).unwrap();
        let error = store.load(&writer.finish().unwrap()).unwrap_err().to_string();
        assert!(error.contains("bytes are left over"), "{more:?}: {error}");
    }
    let mut writer = store.writer(&SnapshotMeta::default()).unwrap();
    writer.write_all(&state[..state.len() - 1]).unwrap();
    let error = store.load(&writer.finish().unwrap()).unwrap_err().to_string();
    assert!(error.contains("is damaged"), "{error}");
    let mut writer = store.writer(&SnapshotMeta::default()).unwrap();
    writer.write_all(&state).unwrap();
    assert_eq!(store.load(&writer.finish().unwrap()).unwrap().1, State::default());
}

#[test]
fn a_state_with_every_kind_of_object_round_trips() {
    let golden = include_str!("../../../../domain/tests/golden/state.v4/busy.hex");
    let bytes = hex::decode(golden.split_whitespace().collect::<String>()).unwrap();
    let state: State = reeve_codec::state::decode(&bytes).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap();
    let file = store.write(&SnapshotMeta::default(), &state, || Ok(())).unwrap();
    assert_eq!(store.load(&file).unwrap().1, state);
}

#[test]
fn any_flipped_byte_of_a_snapshot_is_found() {
    let folder = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap();
    let mut state = State::default();
    (state.cluster.name, state.cluster.version) = ("hospital".into(), version::PIECES);
    let meta = SnapshotMeta { last_log_id: Some(log_id(1, 1, 9)), ..Default::default() };
    let file = store.write(&meta, &state, || Ok(())).unwrap();
    let (read, loaded) = store.load(&file).unwrap();
    assert_eq!((read.last_log_id, loaded.hash()), (meta.last_log_id, state.hash()));
    let whole = std::fs::read(&file.path).unwrap();
    for at in 0..whole.len() {
        let mut odd = whole.clone();
        odd[at] ^= 4;
        std::fs::write(&file.path, &odd).unwrap();
        let error = store.load(&file).expect_err("a damaged snapshot was loaded");
        assert!(error.to_string().contains("snapshot"), "byte {at}: {error}");
    }
    std::fs::write(&file.path, &whole[..whole.len() - 1]).unwrap();
    assert!(store.load(&file).is_err());
}

/// Tests `get_current_snapshot`, which openraft calls on a leader that must send a snapshot.
#[tokio::test]
async fn a_damaged_snapshot_does_not_stop_the_node() {
    let folder = tempfile::tempdir().unwrap();
    let snapshots = folder.path().join("snapshots");
    let store = SnapshotStore::open(snapshots.clone(), "test", EnvelopeKey::new(&[1; 32])).unwrap();
    snapshot_at(&store, 10);
    let newest = snapshot_at(&store, 20);
    let (best, board) = (store.best(None), SharedState::new());
    let mut machine =
        StateMachine::begin(best, store.clone(), board, Arc::new(NoopSink), panicking()).unwrap();
    let size = std::fs::metadata(&newest).unwrap().len() as usize;
    // Damage the magic bytes, the header, and the last block.
    for (damage, is_seen_at_once) in [(1, true), (40, true), (size - 40, false)] {
        let mut bytes = std::fs::read(&newest).unwrap();
        bytes[damage] ^= 4;
        std::fs::write(&newest, &bytes).unwrap();
        let odd = machine.get_current_snapshot().await.unwrap().unwrap();
        assert_eq!(odd.meta.last_log_id.is_none(), is_seen_at_once, "byte {damage}");
        assert!(store.blocks(&odd.snapshot).is_err(), "a damaged snapshot would be sent");
        let nothing = machine.get_current_snapshot().await.unwrap().unwrap();
        assert_eq!(nothing.meta.last_log_id, None, "the store remembers that the snapshot is damaged");
        let aside = newest.with_extension("damaged");
        assert_eq!(std::fs::read(&aside).unwrap(), bytes, "the evidence is kept");

        assert!(store.is_owed());
        let mut builder = machine.get_snapshot_builder().await;
        builder.build_snapshot().await.unwrap();
        assert!(!store.is_owed());
        let sent = machine.get_current_snapshot().await.unwrap().unwrap();
        assert_eq!(sent.meta.last_log_id, Some(log_id(1, 1, 20)), "the snapshot was rebuilt from memory");
        let (_, state) = store.load(&sent.snapshot).unwrap();
        assert_eq!(state.revision, Revision(20));
        assert_eq!(std::fs::read(&aside).unwrap(), bytes, "the evidence is kept");
    }
    assert_eq!(store.damages().locations().len(), 3, "each damage is reported once");

    // If the directory is unreadable, nothing is sent, and the node keeps running.
    let elsewhere = folder.path().join("elsewhere");
    std::fs::rename(&snapshots, &elsewhere).unwrap();
    std::fs::write(&snapshots, b"no folder").unwrap();
    let sent = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(sent.meta.last_log_id, None);
    assert!(store.blocks(&sent.snapshot).is_err());
    std::fs::remove_file(&snapshots).unwrap();
    std::fs::rename(&elsewhere, &snapshots).unwrap();
    let sent = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(sent.meta.last_log_id, Some(log_id(1, 1, 20)));
}

/// A damaged snapshot stays until the next snapshot is written. The store keeps the two newest snapshots, and a
/// damaged snapshot does not count as one of the two.
#[test]
fn a_damaged_snapshot_is_removed_when_the_next_is_written() {
    let folder = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap();
    let [older, damaged] = [10, 20].map(|index| snapshot_at(&store, index));
    std::fs::write(&damaged, b"damaged").unwrap();
    assert!(store.newest().is_err());
    assert!(damaged.exists());
    let newest = snapshot_at(&store, 30);
    assert!(older.exists() && newest.exists() && !damaged.exists());
    assert!(damaged.with_extension("damaged").exists());
}

#[test]
fn only_the_newest_damaged_snapshots_are_kept() {
    let folder = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap();
    for index in 1..6 {
        let path = snapshot_at(&store, index);
        std::fs::write(&path, b"damaged").unwrap();
        for _ in 0..2 {
            assert_eq!(store.check(|_| Ok(())).unwrap(), std::slice::from_ref(&path));
        }
        store.remove_damaged(&path).unwrap();
    }
    let mut kept: Vec<_> = walk(folder.path())
        .into_iter()
        .map(|path| path.file_name().unwrap().to_string_lossy().into_owned())
        .collect();
    kept.sort();
    let name = |index| format!("snapshot-{index:020}.damaged");
    assert_eq!(kept, [name(4), name(5)]);
    // If a new snapshot has the same name as a damaged snapshot, `remove_damaged` does not remove the new file.
    let path = snapshot_at(&store, 5);
    store.remove_damaged(&path).unwrap();
    assert!(path.exists());
}

#[test]
fn two_snapshots_are_kept_and_drafts_are_ignored() {
    let folder = tempfile::tempdir().unwrap();
    let store = || SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap();
    for index in 1..5 {
        let meta = SnapshotMeta { last_log_id: Some(log_id(1, 1, index)), ..Default::default() };
        store().write(&meta, &State::default(), || Ok(())).unwrap();
    }
    std::fs::write(folder.path().join("snapshot-99999999999999999999.tmp"), b"half").unwrap();
    let newest = store().newest().unwrap().unwrap().0;
    assert_eq!(newest.last_log_id, Some(log_id(1, 1, 4)));
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 2);
    let meta = SnapshotMeta { last_log_id: Some(log_id(1, 1, 9)), ..Default::default() };
    let refused =
        store().write(&meta, &State::default(), || Err(std::io::Error::other("the archive is behind")));
    assert!(refused.is_err());
    assert_eq!(store().newest().unwrap().unwrap().0.last_log_id, Some(log_id(1, 1, 4)));
}

/// While the file system frees blocks, the Raft log cannot flush. So the store frees a large file in small steps.
#[test]
fn a_large_snapshot_is_freed_gradually_unless_it_is_read_or_kept_as_evidence() {
    let folder = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap();
    let make_two = |index| [index, index + 1].map(|index| snapshot_at(&store, index));

    let sent = large_at(&store, 1);
    let left = File::open(&sent.path).unwrap();
    let mut reader = store.blocks(&sent).unwrap();
    make_two(2);
    assert!(!sent.path.exists());
    let mut plain = Vec::new();
    reader.read_to_end(&mut plain).unwrap();
    assert!(plain.len() > LARGE, "an open reader still gets the whole snapshot");
    drop(reader);
    assert!(goes_piece_by_piece(&left), "the file is freed after its last reader is dropped");

    // An abandoned draft (an unfinished snapshot file) is freed gradually too.
    let mut half = store.writer(&SnapshotMeta::default()).unwrap();
    half.write_all("x".repeat(LARGE).as_bytes()).unwrap();
    let is_draft = |path: &PathBuf| path.extension().is_some_and(|end| end == "tmp");
    let draft = walk(folder.path()).into_iter().find(is_draft).unwrap();
    let left = File::open(&draft).unwrap();
    drop(half);
    assert!(!draft.exists());
    assert!(goes_piece_by_piece(&left));

    let damaged = large_at(&store, 7).path;
    let mut bytes = std::fs::read(&damaged).unwrap();
    bytes[LARGE / 2] ^= 4;
    std::fs::write(&damaged, &bytes).unwrap();
    assert_eq!(store.check(|_| Ok(())).unwrap(), std::slice::from_ref(&damaged));
    make_two(8);
    assert!(!damaged.exists());
    let evidence = std::fs::read(damaged.with_extension("damaged")).unwrap();
    assert!(evidence == bytes, "the evidence is kept");
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 3);
}

/// The store reuses old snapshot files. A new file would have to grow, and the resulting metadata updates would delay
/// flushes of the Raft log.
#[test]
fn the_next_snapshot_reuses_an_old_file_unless_the_file_has_other_hard_links() {
    let folder = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap();
    let inode = |path: &Path| std::fs::metadata(path).unwrap().ino();
    let [old, copied] = [1, 2].map(|index| large_at(&store, index).path);
    let (old, copy) = (inode(&old), folder.path().join("copy"));
    std::fs::hard_link(&copied, &copy).unwrap();
    let bytes = std::fs::read(&copy).unwrap();

    snapshot_at(&store, 3);
    let next = snapshot_at(&store, 4);
    assert_eq!(inode(&next), old);
    let (_, newest) = store.newest().unwrap().unwrap();
    let (_, state) = store.load(&newest).unwrap();
    assert_eq!(state.revision, Revision(4), "the reused file is truncated to the new snapshot");
    snapshot_at(&store, 5);
    assert!(!copied.exists());
    assert!(std::fs::read(&copy).unwrap() == bytes, "a hard-linked copy was overwritten");
}

/// A snapshot of this size is too large to be freed in one step.
const LARGE: usize = 3 << 20;

fn large_at(store: &SnapshotStore, index: u64) -> SnapshotFile {
    let mut state = State::default();
    state.cluster.name = "x".repeat(LARGE);
    let meta = SnapshotMeta { last_log_id: Some(log_id(1, 1, index)), ..SnapshotMeta::default() };
    store.write(&meta, &state, || Ok(())).unwrap()
}

/// Waits for an unlinked file to shrink, and returns whether it did. Unlinking alone does not shrink a file that is
/// still open. So if the file shrinks, the store must have truncated it.
fn goes_piece_by_piece(file: &File) -> bool {
    let end = Instant::now() + Duration::from_secs(20);
    while file.metadata().unwrap().len() > 1 << 20 && Instant::now() < end {
        std::thread::sleep(Duration::from_millis(5));
    }
    file.metadata().unwrap().len() <= 1 << 20
}

#[test]
fn an_abandoned_draft_is_deleted_and_concurrent_drafts_are_separate() {
    let folder = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap();
    let meta = SnapshotMeta { last_log_id: Some(log_id(1, 1, 9)), ..Default::default() };
    let mut half = store.writer(&meta).unwrap();
    half.write_all(b"half of a state").unwrap();
    let file = store.write(&meta, &State::default(), || Ok(())).unwrap();
    let unread = half.finish().unwrap();
    assert!(store.load(&unread).is_err(), "the payload is not a State");
    drop(unread);
    assert!(store.load(&file).is_ok());
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn a_snapshot_with_an_invalid_payload_is_not_installed() {
    let folder = tempfile::tempdir().unwrap();
    let (_, mut machine) = open(&folder);
    let store =
        SnapshotStore::open(folder.path().join("snapshots"), "test", EnvelopeKey::new(&[1; 32])).unwrap();
    let meta = SnapshotMeta { last_log_id: Some(log_id(1, 1, 9)), ..Default::default() };
    let mut writer = store.writer(&meta).unwrap();
    writer.write_all(b"no state").unwrap();
    let received = writer.finish().unwrap();
    assert!(machine.install_snapshot(&meta, received).await.is_err());
    assert!(store.newest().unwrap().is_none());
    assert_eq!(machine.applied_state().await.unwrap().0, None);
}

pub(crate) fn snapshot_at(snapshots: &SnapshotStore, index: u64) -> PathBuf {
    let meta = SnapshotMeta { last_log_id: Some(log_id(1, 1, index)), ..SnapshotMeta::default() };
    let state = State { revision: Revision(index), ..State::default() };
    snapshots.write(&meta, &state, || Ok(())).unwrap().path
}

#[test]
fn an_older_snapshot_is_used_instead_of_a_damaged_one_if_the_log_covers_the_gap() {
    let folder = tempfile::tempdir().unwrap();
    let open = || SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap();
    let snapshots = open();
    snapshot_at(&snapshots, 10);
    let newest = snapshot_at(&snapshots, 20);
    let whole = std::fs::read(&newest).unwrap();
    let aside = newest.with_extension("damaged");
    for at in 0..whole.len() {
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        std::fs::write(&newest, bytes).unwrap();
        let (meta, state) = open().best(Some(10)).unwrap().unwrap();
        assert_eq!(open_to_others(&aside).unwrap(), Vec::<String>::new());
        assert_eq!((meta.last_log_id, state.revision), (Some(log_id(1, 1, 10)), Revision(10)), "byte {at}");
        assert!(aside.exists(), "byte {at}");
    }
    std::fs::write(&newest, &whole[..whole.len() / 2]).unwrap();
    let refused = open().best(Some(11)).unwrap_err().to_string();
    assert!(refused.contains("begins after entry 11"), "{refused}");
    std::fs::rename(&aside, &newest).unwrap();
    std::fs::write(&newest, whole).unwrap();
    assert_eq!(open().best(Some(11)).unwrap().unwrap().1.revision, Revision(20));
}
