//! Tests of the backup format, on a folder store.

use std::fs;
use std::path::{Path, PathBuf};

use super::parts::PART_BYTES;
use super::*;
use crate::store::{Location, S3Settings};

const SECRET: &[u8] = b"a patient's record\n";

fn store(folder: &Path) -> Store {
    Store::open(&Location::Folder(folder.to_owned()), &S3Settings::default()).unwrap()
}

async fn back_up(repository: &Repository, backup: &str, dump: &[u8]) -> Manifest {
    let mut parts = Parts::begin().unwrap();
    repository.write(backup, &mut parts, dump, drop).await.unwrap();
    let manifest = Manifest {
        slug: "cho-ray".to_owned(),
        data_time_micros: 1,
        is_point_in_time: false,
        postgres_version: "15".to_owned(),
        database_bytes: 2,
        schema_version: 3,
        tables: Vec::new(),
        contents: None,
        parts,
        warnings: Vec::new(),
        slot_lsn: None,
        profile: None,
    };
    repository.commit(backup, &manifest).await.unwrap()
}

async fn read(repository: &Repository, backup: &str) -> Result<Vec<u8>, StoreError> {
    let manifest = repository.manifest(backup).await?;
    let parts: Vec<_> = repository.read(backup, &manifest.parts).try_collect().await?;
    Ok(parts.concat())
}

/// The paths of a backup's objects. The manifest comes first, followed by the parts.
fn objects(folder: &Path, tenant: &str, backup: &str, manifest: &Manifest) -> Vec<PathBuf> {
    let folder = folder.join(ROOT).join(tenant).join(backup);
    let parts = (0..manifest.parts.count).map(|n| folder.join(format!("{}/{n:08}", manifest.parts.attempt)));
    std::iter::once(folder.join("manifest")).chain(parts).collect()
}

#[tokio::test]
async fn a_corrupted_truncated_swapped_or_missing_object_is_detected() {
    let folder = tempfile::tempdir().unwrap();
    let own = Repository::new(store(folder.path()), "t_1", &[1; 32]);
    let neighbour = Repository::new(store(folder.path()), "t_2", &[1; 32]);
    let dump = SECRET.repeat(PART_BYTES / SECRET.len() + 1);
    let files = objects(folder.path(), "t_1", "b_1", &back_up(&own, "b_1", &dump).await);
    let older = objects(folder.path(), "t_1", "b_0", &back_up(&own, "b_0", &dump).await);
    let others = objects(folder.path(), "t_2", "b_1", &back_up(&neighbour, "b_1", &dump).await);
    assert_eq!(files.len(), 3);

    for (index, file) in files.iter().enumerate() {
        let intact = fs::read(file).unwrap();
        assert!(!intact.windows(7).any(|w| w == b"patient" || w == b"cho-ray"));
        let flipped = |at: usize| {
            let mut bytes = intact.clone();
            bytes[at] ^= 1;
            Some(bytes)
        };
        for (fault, bytes) in [
            ("first byte", flipped(0)),
            ("last byte", flipped(intact.len() - 1)),
            ("truncated", Some(intact[..intact.len() - 1].to_vec())),
            ("empty", Some(Vec::new())),
            ("another object", fs::read(&files[(index + 1) % 3]).ok()),
            ("another backup's object", fs::read(&older[index]).ok()),
            ("another tenant's object", fs::read(&others[index]).ok()),
            ("missing", None),
        ] {
            bytes.map_or_else(|| fs::remove_file(file), |bytes| fs::write(file, bytes)).unwrap();
            let error = read(&own, "b_1").await.unwrap_err();
            assert_eq!(error.reason, Reason::Damaged, "{fault}: {error}");
        }
        fs::write(file, intact).unwrap();
    }
    assert!(read(&own, "b_1").await.unwrap() == dump);
    let wrong_key = Repository::new(store(folder.path()), "t_1", &[2; 32]);
    assert_eq!(read(&wrong_key, "b_1").await.unwrap_err().reason, Reason::NoKey);
}

#[tokio::test]
async fn the_first_key_and_the_first_commit_win() {
    let folder = tempfile::tempdir().unwrap();
    let store = store(folder.path());
    assert_eq!(read_key(&store, "t_1").await, Ok(None));
    assert_eq!(create_key(&store, "t_1", b"first").await.unwrap(), b"first");
    assert_eq!(create_key(&store, "t_1", b"second").await.unwrap(), b"first");

    let repository = Repository::new(store.clone(), "t_1", &[1; 32]);
    let first = back_up(&repository, "b_1", b"first").await;
    assert_eq!(back_up(&repository, "b_1", b"second").await, first);
    repository.tidy("b_1", &first).await.unwrap();
    assert_eq!(folders(&store, "tenants/t_1/b_1").await.unwrap(), [first.parts.attempt]);
    assert_eq!(read(&repository, "b_1").await.unwrap(), b"first");

    for _ in 0..2 {
        delete(&store, "t_1", "b_1").await.unwrap();
    }
    assert_eq!(repository.backups().await, Ok(Vec::new()));
}

#[tokio::test]
async fn an_unmounted_folder_is_not_reported_as_damage() {
    let folder = tempfile::tempdir().unwrap();
    let repository = Repository::new(store(folder.path()), "t_1", &[1; 32]);
    assert_eq!(read(&repository, "b_1").await.unwrap_err().reason, Reason::Unreachable);
    let deleted = delete(&store(folder.path()), "t_1", "b_1").await;
    assert_eq!(deleted.unwrap_err().reason, Reason::Unreachable);
}

#[tokio::test]
async fn writes_fail_if_the_folder_was_unmounted_after_opening() {
    let parent = tempfile::tempdir().unwrap();
    let (path, away) = (parent.path().join("store"), parent.path().join("away"));
    let opened = store(&path);
    let repository = Repository::new(opened.clone(), "t_1", &[1; 32]);
    back_up(&repository, "b_1", SECRET).await;
    let other = store(&parent.path().join("other"));
    other.put_text("wal", "text").await.unwrap();

    fs::rename(&path, &away).unwrap();
    for has_mount_point in [false, true] {
        if has_mount_point {
            fs::create_dir(&path).unwrap();
        }
        let (mut parts, now) = (Parts::begin().unwrap(), std::time::SystemTime::now());
        for result in [
            repository.write("b_2", &mut parts, SECRET, drop).await,
            opened.put_retained("audit/1", "record".into(), now).await.map(drop),
            other.copy_object("wal", &opened).await,
            delete_folder(&opened, "tenants/t_1").await,
        ] {
            let error = result.unwrap_err();
            assert_eq!(error.reason, Reason::Folder);
            assert!(error.what.contains("was unmounted"), "{error}");
        }
    }
    fs::remove_dir(&path).unwrap();
    fs::rename(&away, &path).unwrap();
    back_up(&repository, "b_2", SECRET).await;
    assert_eq!(read(&repository, "b_1").await.unwrap(), SECRET);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_racing_an_unmount_fails_or_reaches_the_store() {
    let parent = tempfile::tempdir().unwrap();
    let (path, away) = (parent.path().join("store"), parent.path().join("away"));
    for round in 0..200 {
        let opened = store(&path);
        let writer = tokio::spawn(async move {
            let mut written = Vec::new();
            for name in (0..1_000).map(|number| format!("{round}/{number}/object")) {
                if opened.put_text(&name, "text").await.is_err() {
                    break;
                }
                written.push(name);
            }
            written
        });
        std::thread::sleep(std::time::Duration::from_micros(round * 5));
        fs::rename(&path, &away).unwrap();
        let written = writer.await.unwrap();
        assert!(!path.exists(), "round {round} wrote outside the store");
        assert!(written.iter().all(|name| away.join(name).is_file()));
        fs::rename(&away, &path).unwrap();
    }
}

#[tokio::test]
async fn the_error_of_a_failed_write_includes_the_path() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("file"), "").unwrap();
    let error = store(folder.path()).put_text("file/a b#%", "").await.unwrap_err();
    assert_eq!(error.reason, Reason::Folder);
    let path = folder.path().join("file");
    assert!(error.what.contains(path.to_str().unwrap()), "{error}");
}

/// Creates two repositories with different keys. The original holds one backup of `dump`, and the copy is empty.
async fn original_and_copy(
    folders: &[tempfile::TempDir; 2],
    dump: &[u8],
) -> (Repository, Repository, Manifest) {
    let original = Repository::new(store(folders[0].path()), "t_1", &[1; 32]);
    let copy = Repository::new(store(folders[1].path()), "t_1", &[2; 32]);
    start_copy(&copy.store).await.unwrap();
    let manifest = back_up(&original, "b_1", dump).await;
    (original, copy, manifest)
}

#[tokio::test]
async fn each_object_is_read_from_the_store_that_has_it_intact() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let dump = SECRET.repeat(PART_BYTES / SECRET.len() + 1);
    let (original, copy, manifest) = original_and_copy(&folders, &dump).await;
    original.copy_to("b_1", &copy).await.unwrap();
    let [first, second] = [0, 1].map(|n| objects(folders[n].path(), "t_1", "b_1", &manifest));
    let both = || original.clone().with_copy(std::future::ready(Ok(copy.clone())));

    let intact = both();
    assert!(read(&intact, "b_1").await.unwrap() == dump && intact.fallback_cause().is_none());
    for file in [&first[0], &first[1], &second[2]] {
        fs::write(file, "damaged").unwrap();
    }
    let damaged = both();
    assert!(read(&damaged, "b_1").await.unwrap() == dump && damaged.fallback_cause().is_some());
    // Copying again does not overwrite the intact copy with the damaged original.
    original.copy_to("b_1", &copy).await.unwrap();
    assert_eq!(copy.manifest("b_1").await, Ok(manifest));

    fs::remove_file(&second[1]).unwrap();
    assert_eq!(read(&both(), "b_1").await.unwrap_err().reason, Reason::Damaged);
    let down = std::future::ready(Err(StoreError::new(Reason::Unreachable, "down")));
    let error = read(&original.with_copy(down), "b_1").await.unwrap_err();
    assert_eq!(error.reason, Reason::Unreachable, "the unreachable copy may be intact");
}

#[tokio::test]
async fn a_backup_missing_from_the_copy_fails_with_the_error_of_the_original_store() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (original, copy, _) = original_and_copy(&folders, SECRET).await;
    original.copy_to("b_1", &copy).await.unwrap();
    back_up(&original, "b_2", SECRET).await;
    for reason in [Reason::Unreachable, Reason::Damaged] {
        let alone = copy.clone().instead_of(StoreError::new(reason, "the original"));
        assert_eq!(read(&alone, "b_1").await.unwrap(), SECRET);
        assert_eq!(read(&alone, "b_2").await.unwrap_err().reason, reason);
    }
}

#[tokio::test]
async fn a_damaged_or_expired_backup_is_not_copied() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let dump = SECRET.repeat(PART_BYTES / SECRET.len() + 1);
    let (original, copy, manifest) = original_and_copy(&folders, &dump).await;
    fs::write(&objects(folders[0].path(), "t_1", "b_1", &manifest)[2], "damaged").unwrap();
    assert_eq!(original.copy_to("b_1", &copy).await.unwrap_err().reason, Reason::Damaged);
    assert_eq!(holds(&copy.store, "t_1", "b_1").await, Ok(false));
    delete(&original.store, "t_1", "b_1").await.unwrap();
    assert!(original.copy_to("b_1", &copy).await.is_err());
    assert_eq!(copy.backups().await, Ok(Vec::new()));
}

#[tokio::test]
async fn a_store_check_leaves_no_objects() {
    let folder = tempfile::tempdir().unwrap();
    store(folder.path()).check("check-1", true).await.unwrap();
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
}
