//! Tests that use a folder as the backup store.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use reeve_storage::store::S3Settings;

use super::fixture::{TestRegistry, key};
use crate::backup::store::lookup::StoredBackup;
use crate::backup::store::{BackupStore, BackupStoreError, CompletionMarker, Slot, SlotOutcome};
use crate::backup::{BackupError, BackupSource, Header};

pub(super) const ID: &str = "0123456789";

pub(super) fn names(folder: &Path) -> BTreeSet<String> {
    let entries = std::fs::read_dir(folder).unwrap().map(Result::unwrap);
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

/// Stores a backup as `node`. If `lost` is set, the archived changes are left out, so the backup fails verification.
pub(super) async fn keep(
    store: &BackupStore,
    slot: u64,
    node: u64,
    lost: bool,
) -> Result<SlotOutcome, BackupStoreError> {
    keep_world(TestRegistry::busy(), store, slot, node, lost).await
}

pub(super) async fn keep_world(
    world: TestRegistry,
    store: &BackupStore,
    slot: u64,
    node: u64,
    lost: bool,
) -> Result<SlotOutcome, BackupStoreError> {
    let header = Header { saved_ms: slot + 3, node, ..world.header() };
    let write = move |save: &mut dyn FnMut(BackupSource<'_>) -> Result<(), BackupError>| {
        let changes = world.changes.clone();
        save(BackupSource {
            state: &world.state,
            changes: &mut |from| {
                let rest = changes.iter().filter(|change| change.revision >= from && !lost);
                Ok(rest.take(5).cloned().collect())
            },
            on_progress: &mut |_| {},
        })
    };
    store.keep(Arc::new(key()), header, Slot(slot), write).await
}

fn open(folder: &Path, id: &str) -> BackupStore {
    let url = format!("file://{}", folder.display());
    BackupStore::open(&url, &S3Settings::default(), "hospital", id).unwrap()
}

async fn newest(store: &BackupStore) -> Option<Slot> {
    store.inventory().await.unwrap().newest()
}

#[tokio::test]
async fn retention_keeps_the_newest_backups_and_ignores_foreign_objects() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("kept");
    let store = open(&folder, ID);
    assert_eq!(newest(&store).await, None);
    keep(&open(&folder, "99999999"), 1_000_000_000_000, 1, false).await.unwrap();
    // A complete and an unfinished backup from an older release.
    let earlier = "hospital-01234567-1000000002000-r9.snapshot";
    std::fs::write(folder.join(earlier), "whole").unwrap();
    std::fs::write(folder.join(format!("{earlier}.part")), "half").unwrap();
    std::fs::write(folder.join("letter.txt"), "to somebody").unwrap();
    let others = names(&folder);
    for slot in [1_000_000_030_000, 1_000_000_004_000] {
        assert!(matches!(keep(&store, slot, 1, false).await.unwrap(), SlotOutcome::Ours(_)));
    }
    let half = "hospital-0123456789-1000000004000-r9-n3-00000001.snapshot";
    for left in [half.to_owned(), format!("{half}#7")] {
        std::fs::write(folder.join(left), "half").unwrap();
    }

    let seen = store.inventory().await.unwrap();
    assert_eq!((seen.newest(), seen.kept()), (Some(Slot(1_000_000_030_000)), 3));
    // Three objects are deleted: the two files from the older release, and the unmarked file of a node that crashed.
    assert_eq!(store.tidy(&seen, 2, Slot(0)).await.unwrap(), 3);
    assert_eq!(store.sweep_uploads(&seen).await.unwrap(), 1);
    let left = names(&folder);
    let gone: Vec<_> = others.difference(&left).cloned().collect();
    assert_eq!(gone, [earlier.to_owned(), format!("{earlier}.part")]);
    assert_eq!(left.iter().filter(|name| name.contains(ID)).count(), 4, "{left:?}");

    // Every backup is past the age limit, but the newest backup is still kept.
    let seen = store.inventory().await.unwrap();
    assert_eq!(store.tidy(&seen, 9, Slot(u64::MAX)).await.unwrap(), 2);
    assert_eq!(newest(&store).await, Some(Slot(1_000_000_030_000)));
}

#[tokio::test]
async fn a_slot_is_marked_once_and_only_for_a_complete_backup() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), ID);
    let SlotOutcome::Ours(name) = keep(&store, 1_000_000_000_000, 1, false).await.unwrap() else {
        panic!("another node stored this slot");
    };
    let before = (names(dir.path()), std::fs::read(dir.path().join(&name)).unwrap());
    let again = keep(&store, 1_000_000_000_000, 2, false).await.unwrap();
    assert_eq!(again, SlotOutcome::Theirs, "the second backup replaced the first");
    let after = (names(dir.path()), std::fs::read(dir.path().join(&name)).unwrap());
    assert!(before == after);

    let lost = keep(&store, 1_000_000_060_000, 1, true).await.unwrap_err();
    assert!(lost.to_string().contains("archive ends before"), "{lost}");
    assert_eq!(newest(&store).await, Some(Slot(1_000_000_000_000)), "an incomplete backup was marked");
    assert_eq!(names(dir.path()), before.0);
}

#[tokio::test]
async fn the_newest_backup_in_a_folder_is_found_without_a_node() {
    let dir = tempfile::tempdir().unwrap();
    let (store, url) = (open(dir.path(), ID), format!("file://{}", dir.path().display()));
    let find = async |url: &str| StoredBackup::find(url, &S3Settings::default()).await;
    let none = find(&url).await.err().unwrap();
    assert!(none.to_string().contains("no complete backup"), "{none}");
    std::fs::write(dir.path().join("hospital-01234567-0999999999999-r1.snapshot"), "of before").unwrap();
    keep(&store, 1_000_000_000_000, 1, false).await.unwrap();
    let SlotOutcome::Ours(name) = keep(&store, 1_000_000_060_000, 1, false).await.unwrap() else {
        panic!("another node stored this slot");
    };
    let source = find(&url).await.unwrap();
    assert_eq!(source.name(), name);
    source.verify(Some(Arc::new(key()))).await.unwrap();
    assert_eq!(find(&format!("{url}/{name}")).await.unwrap().name(), name);

    keep(&open(dir.path(), "other"), 1_000_000_000_000, 1, false).await.unwrap();
    let two = find(&url).await.err().unwrap().to_string();
    assert!(two.contains("several clusters") && two.contains("hospital-other-"), "{two}");
}

#[tokio::test]
async fn find_prefers_the_restored_cluster_to_the_lost_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mark = |id: &str, slot: u64, revision: u64| {
        let marker = CompletionMarker {
            format: 1,
            cluster_id: id.to_owned(),
            file: format!("{id}.snapshot"),
            bytes: 0,
            sha256: String::new(),
            revision,
            saved_ms: slot,
            node: 1,
        };
        let path = dir.path().join(format!("hospital-{id}-{slot:013}.kept"));
        std::fs::write(path, serde_json::to_vec(&marker).unwrap()).unwrap();
    };
    let url = format!("file://{}", dir.path().display());
    let find = async || StoredBackup::find(&url, &S3Settings::default()).await;
    mark("lost", 1_000, 70);
    mark("restored", 2_000, 1_000_071);
    assert_eq!(find().await.unwrap().name(), "restored.snapshot");
    // The cluster "lost" writes another backup, so it is still running and the restore was only a rehearsal. `find`
    // then refuses to choose between the two clusters.
    mark("lost", 3_000, 71);
    mark("restored", 4_000, 1_000_072);
    assert!(find().await.err().unwrap().to_string().contains("several clusters"));
}

#[test]
fn a_slot_is_the_start_of_its_period() {
    assert_eq!(Slot::of(7_199_999, 3_600_000), Slot(3_600_000));
    assert_eq!(Slot::of(7_200_000, 3_600_000), Slot(7_200_000));
}
