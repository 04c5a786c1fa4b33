//! Tests that flip bits in consensus files. Each flip must either be harmless, or be reported with its file and
//! position.

use std::fs;
use std::path::{Path, PathBuf};

use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;
use reeve_storage::envelope::EnvelopeKey;

use super::log_store::{append_all, copy, entry, panicking, walk};
use super::snapshots::snapshot_at;
use crate::Fatal;
use crate::damage::DataDirPart;
use crate::data_dir::rollback_guard::{self, RollbackGuard};
use crate::data_dir::{self, DataDirLock};
use crate::log::LogStore;
use crate::log::tail_check;
use crate::log::wal::vote_from_wal;
use crate::log::watermark::DurableWatermark;
use crate::snapshot::SnapshotStore;
use crate::state_machine::divergence::{self, DataDirFault};
use crate::types::{Entry, log_id};

/// The size of a log file. It is so small that even a short log spans several files.
const CHUNK_BYTES: usize = 700;

fn sealer() -> EnvelopeKey {
    EnvelopeKey::new(&[1; 32])
}

async fn written(folder: &Path) {
    let mut log = LogStore::open_in_chunks(folder, sealer(), panicking(), CHUNK_BYTES).unwrap();
    for index in 1..16 {
        append_all(&mut log, vec![entry(index)]).await;
    }
    log.save_vote(&vote_from_wal(((3, 2), 0))).await.unwrap();
    log.save_mark().unwrap();
}

async fn read(folder: &Path) -> std::io::Result<(Vec<Entry>, bool)> {
    let mut log = LogStore::open_in_chunks(folder, sealer(), Fatal::new(|_| {}), CHUNK_BYTES)?;
    let entries = log.try_get_log_entries(0..1_000).await?;
    let vote = log.read_vote().await?;
    Ok((entries, vote == Some(vote_from_wal(((3, 2), 0)))))
}

fn wal_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = walk(folder);
    files.retain(|path| path.extension().is_some_and(|end| end == "wal"));
    files.sort();
    files
}

fn flip(path: &Path, at: usize, bit: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 1 << bit;
    fs::write(path, bytes).unwrap();
}

#[tokio::test]
async fn a_scrub_finds_the_flip_that_a_restart_would_find() {
    let folder = tempfile::tempdir().unwrap();
    written(folder.path()).await;
    let scrub = |folder: &Path| {
        let (mut bytes, mut locations) = (0, Vec::new());
        tail_check::check(
            &folder.join("wal"),
            &sealer(),
            |read| {
                bytes += read;
                Ok(())
            },
            |location| locations.push(location),
        )
        .unwrap();
        (bytes, locations)
    };
    let size = |path: &PathBuf| fs::metadata(path).unwrap().len();
    let files = wal_files(folder.path());
    assert_eq!(scrub(folder.path()), (files.iter().map(size).sum(), vec![]));
    for file in &files {
        let name = file.strip_prefix(folder.path()).unwrap();
        let all = size(file) as usize;
        for at in [0, 5, all / 2, all - 1] {
            let odd = copy(folder.path());
            flip(&odd.path().join(name), at, 3);
            let locations = scrub(odd.path()).1;
            assert_eq!(locations.len(), 1, "{} byte {at}", name.display());
            assert!(locations[0].contains(&name.display().to_string()) && locations[0].contains("at byte"));
        }
    }
}

/// A record can have a valid checksum and still fail to decrypt, so verifying checksums is not enough.
#[tokio::test]
async fn a_scrub_decrypts_every_entry() {
    let folder = tempfile::tempdir().unwrap();
    written(folder.path()).await;
    let (wal, mut locations) = (folder.path().join("wal"), Vec::new());
    let another = EnvelopeKey::new(&[9; 32]);
    tail_check::check(&wal, &another, |_| Ok(()), |location| locations.push(location)).unwrap();
    assert!(
        locations[0].contains("holds an entry") && locations[0].contains("cannot be decrypted"),
        "{locations:?}"
    );
    let ended = tail_check::check(&wal, &sealer(), |_| Err(std::io::Error::other("enough")), |_| {});
    assert_eq!(ended.unwrap_err().to_string(), "enough");
}

/// A purge first unlinks a log file and then shrinks it. If a scrub (the check of a running node's files) already has
/// the file open, the scrub sees a truncated file.
#[tokio::test]
async fn a_file_purged_during_a_scrub_is_not_reported_as_damaged() {
    let folder = tempfile::tempdir().unwrap();
    written(folder.path()).await;
    let (wal, oldest) = (folder.path().join("wal"), wal_files(folder.path()).remove(0));
    let file = fs::OpenOptions::new().write(true).open(&oldest).unwrap();
    file.set_len(file.metadata().unwrap().len() - 1).unwrap();
    let mut locations = Vec::new();
    tail_check::check(&wal, &sealer(), |_| Ok(()), |location| locations.push(location)).unwrap();
    assert_eq!(locations.len(), 1, "{locations:?}");
    let purge = |_| match fs::remove_file(&oldest) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };
    tail_check::check(&wal, &sealer(), purge, |location| locations.push(location)).unwrap();
    assert_eq!(locations.len(), 1, "{locations:?}");
}

/// This test saves no durable watermark, so nothing records where the log should end. A flip in the last record's
/// length then looks like a write that a crash cut short. Only that record is lost.
#[tokio::test]
async fn a_flip_that_looks_like_a_torn_write_loses_only_the_last_record() {
    let folder = tempfile::tempdir().unwrap();
    let mut log = LogStore::open(folder.path(), sealer(), panicking()).unwrap();
    append_all(&mut log, vec![entry(1), entry(2)]).await;
    let file = wal_files(folder.path()).remove(0);
    let size = || fs::metadata(&file).unwrap().len() as usize;
    let begins = size();
    append_all(&mut log, vec![entry(3)]).await;
    drop(log);
    let (name, mut torn) = (file.strip_prefix(folder.path()).unwrap(), 0);
    for at in begins..size() {
        let odd = copy(folder.path());
        flip(&odd.path().join(name), at, at % 8);
        match read(odd.path()).await {
            Ok((entries, _)) => {
                assert_eq!(entries, [entry(1), entry(2)], "byte {at}");
                torn += 1;
            }
            Err(error) => assert!(error.to_string().contains("at byte"), "byte {at}: {error}"),
        }
    }
    assert!(torn > 0, "every flip was detected; update docs/contributing/decisions/0008");
}

/// Flips each bit of a small file in turn. `open` returns whether it read the original content.
fn each_bit(path: &Path, open: impl Fn() -> std::io::Result<bool>) {
    let whole = fs::read(path).unwrap();
    assert!(open().unwrap(), "{}", path.display());
    let name = path.file_name().unwrap().to_string_lossy();
    for (at, bit) in (0..whole.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        flip(path, at, bit);
        match open() {
            Ok(same) => assert!(same, "{name} byte {at} bit {bit}: corrupt data was accepted"),
            Err(error) => {
                let message = error.to_string();
                assert!(message.contains(name.as_ref()), "{name} byte {at} bit {bit}: {message}");
            }
        }
        fs::write(path, &whole).unwrap();
    }
}

#[test]
fn each_bit_flipped_in_a_small_file_is_harmless_or_reported() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path();
    let mark = DurableWatermark::open(path).unwrap();
    mark.reached(mark.end(Some(log_id(12, 3, 4_567))));
    mark.voted(((13, 2), 1));
    mark.save().unwrap();
    let (last, vote) = (log_id(12, 3, 4_567), ((13, 2), 1));
    let is_held = |mark: &DurableWatermark| {
        let enough = mark.check(Some(&last), Some(&vote)).is_ok();
        let less = mark.check(Some(&log_id(12, 3, 4_566)), Some(&vote)).is_err();
        enough && less && mark.check(Some(&last), Some(&((13, 1), 1))).is_err()
    };
    each_bit(&path.join("durable.json"), || Ok(is_held(&DurableWatermark::open(path)?)));

    data_dir::make(path, "hospital", 2).unwrap();
    each_bit(&path.join("owner.json"), || DataDirLock::take(path, "hospital", 2).map(|_| true));

    let others = RollbackGuard::default();
    others.begin(path, panicking(), 0);
    others.record_held(3, 4_567, 5_000);
    others.save().unwrap();
    let held = rollback_guard::read(path).unwrap();
    each_bit(&path.join("others.json"), || Ok(rollback_guard::read(path)? == held));

    let condemned = path.join("diverged.json");
    fs::write(&condemned, r#"{"index":7,"hash":"00","why":"it strayed"}"#).unwrap();
    let stays_away = || match divergence::check(path) {
        Ok(()) => Ok(false),
        Err(error) if error.to_string().contains("diverged.json prevents this node from starting") => {
            Ok(true)
        }
        Err(error) => Err(error),
    };
    each_bit(&condemned, stays_away);
    let flaw = DataDirFault::RolledBack(4_567);
    divergence::stop_permanently(path, &Fatal::new(|_| {}), flaw, "it was put back");
    each_bit(&condemned, || Ok(divergence::rolled_back_from(path)? == Some(4_567)));
}

#[test]
fn a_scrub_locates_a_flip_in_any_byte_of_a_snapshot_and_sets_the_file_aside() {
    let folder = tempfile::tempdir().unwrap();
    let open = || SnapshotStore::open(folder.path().to_owned(), "test", sealer()).unwrap();
    snapshot_at(&open(), 10);
    let newest = snapshot_at(&open(), 20);
    let whole = fs::read(&newest).unwrap();
    for at in 0..whole.len() {
        flip(&newest, at, at % 8);
        let store = open();
        let mut read = 0;
        let found = store.check(|bytes| {
            read += bytes;
            Ok(())
        });
        assert_eq!(found.unwrap(), std::slice::from_ref(&newest), "byte {at}");
        let aside = newest.with_extension("damaged");
        assert!(
            read > 0 && newest.exists() && aside.exists(),
            "the damaged snapshot stays until it is replaced"
        );
        store.remove_damaged(&newest).unwrap();
        assert!(!newest.exists() && aside.exists(), "byte {at}");
        let message = store.damages().locations().join("\n");
        assert!(message.contains("snapshot-00000000000000000020") && message.contains("byte"), "{message}");
        assert!(store.damages().last(DataDirPart::Snapshots).is_some());
        assert!(store.check(|_| Ok(())).unwrap().is_empty(), "the other snapshot is intact");
        fs::write(&newest, &whole).unwrap();
    }
    assert!(open().check(|_| Ok(())).unwrap().is_empty());
}

mod long {
    use super::*;

    #[tokio::test]
    async fn each_byte_flipped_in_a_log_file_is_reported_with_its_position() {
        let folder = tempfile::tempdir().unwrap();
        written(folder.path()).await;
        let whole = read(folder.path()).await.unwrap();
        assert_eq!((whole.0.len(), whole.1), (15, true));
        let files = wal_files(folder.path());
        assert!(files.len() >= 3, "{files:?}");
        for file in files {
            let name = file.strip_prefix(folder.path()).unwrap();
            for at in 0..fs::metadata(&file).unwrap().len() as usize {
                let odd = copy(folder.path());
                flip(&odd.path().join(name), at, at % 8);
                match read(odd.path()).await {
                    // Each log file starts with a copy of the log's state at the end of the previous file. A flip is
                    // harmless only in a new file that holds nothing but this copy.
                    Ok(read) => {
                        assert!(read == whole, "{} byte {at}: corrupt data was accepted", name.display())
                    }
                    Err(error) => {
                        let message = error.to_string();
                        let named =
                            message.contains(&name.display().to_string()) && message.contains("at byte");
                        assert!(
                            named && message.contains("rejoin"),
                            "{} byte {at}: {message}",
                            name.display()
                        );
                    }
                }
            }
        }
    }
}
