//! Opens the archive's `Store`, which consists of a sled database and a file of blocks. If the store panics, is
//! inconsistent or has lost flushed revisions, it is quarantined: its folder is renamed, and an empty store takes its
//! place. A quarantined store is never repaired.

use std::fs;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use reeve_storage::files;
use tracing::warn;

use super::ArchiveError;
use super::locate_damage::{damage_location, damaged_file};
use super::store::{Cipher, Store};
use reeve_consensus::damage::{DamageList, DataDirPart, chain};

/// How many quarantined archives are kept for inspection. Older ones are deleted so that they do not fill the disk.
const ASIDE_MAX: usize = 2;

/// Opens the archive. If it cannot be trusted, sets it aside for inspection and creates an empty one.
pub(super) fn open_or_set_aside(
    dir: &Path,
    cipher: &Arc<dyn Cipher>,
    damages: &DamageList,
) -> Result<Store, ArchiveError> {
    match open(dir, cipher) {
        Ok(store) => {
            if let Some(minor_damage) = store.minor_damage() {
                damages.found(DataDirPart::Archive, minor_damage);
            }
            Ok(store)
        }
        Err(cause) if cause.is_distrust() => {
            let location = match &cause {
                ArchiveError::Store(_) | ArchiveError::Panicked(_) => damaged_file(dir),
                ArchiveError::Damaged { offset, .. } => damage_location(dir, *offset),
                _ => damage_location(dir, None),
            };
            damages.found(
                DataDirPart::Archive,
                format!("{location}: {}; it is set aside and fetched again", chain(&cause)),
            );
            set_aside(dir)?;
            open(dir, cipher)
        }
        // Another process has locked the archive, or the disk is failing. A new archive would not help.
        Err(error) => Err(error),
    }
}

/// Renames the archive's folder to `<name>.aside-<timestamp>`, and deletes the oldest such folders.
pub(super) fn set_aside(dir: &Path) -> Result<(), ArchiveError> {
    let disk = ArchiveError::disk;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let aside = dir.with_file_name(format!("{name}.aside-{now}"));
    if let Err(error) = files::restrict(dir) {
        warn!(%error, folder = %dir.display(), "cannot restrict access to the folder that was set aside");
    }
    fs::rename(dir, aside).map_err(disk("setting the folder aside"))?;
    prune(dir, &format!("{name}.aside-")).map_err(disk("removing old folders that were set aside"))
}

fn prune(dir: &Path, prefix: &str) -> io::Result<()> {
    let Some(folder) = dir.parent() else { return Ok(()) };
    let mut aside = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(prefix) {
            aside.push(entry.path());
        }
    }
    // The names end with a timestamp of constant width, so this sorts them by age.
    aside.sort();
    let old = aside.len().saturating_sub(ASIDE_MAX);
    aside.iter().take(old).try_for_each(fs::remove_dir_all)
}

/// Opens the store on its own thread, so that a panic in sled does not stop the node.
pub(super) fn open(dir: &Path, cipher: &Arc<dyn Cipher>) -> Result<Store, ArchiveError> {
    let (dir, cipher) = (dir.to_owned(), cipher.clone());
    let opening = thread::Builder::new()
        .name("archive-open".to_owned())
        .spawn(move || Store::open(&dir, cipher))
        .map_err(ArchiveError::disk("starting a thread"))?;
    opening.join().unwrap_or_else(|panic| Err(panicked(&*panic)))
}

/// Runs a store operation, and turns a panic into an error.
pub(super) fn guarded<T>(read: impl FnOnce() -> Result<T, ArchiveError>) -> Result<T, ArchiveError> {
    catch_unwind(AssertUnwindSafe(read)).unwrap_or_else(|panic| Err(panicked(&*panic)))
}

fn panicked(panic: &(dyn std::any::Any + Send)) -> ArchiveError {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|t| (*t).to_owned()));
    ArchiveError::Panicked(text.unwrap_or_else(|| "without a message".to_owned()))
}
