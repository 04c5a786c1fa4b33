//! Chooses the registry backup that a recovery restores.

use std::path::{Path, PathBuf};

use reeve_domain::cluster::registry_restore::found_store::Note;
use reeve_storage::store::{Location, Reason};

use super::Request;
use crate::backup::BackupError;
use crate::backup::offline::Error;
use crate::backup::restore::OpenedBackup;
use crate::backup::store::BackupStoreError;
use crate::backup::store::lookup::{self, StoredBackup};
use crate::keys::KeyRing;

/// Returns the newest backup that is intact, and a local file that holds it. Adds a note for each newer backup that is
/// damaged.
///
/// Falls back to an older backup only if the newer backup is damaged. Any other error, such as a wrong key or a
/// timeout, is returned, because restoring an older backup would then lose changes needlessly.
pub(super) async fn newest_intact(
    request: &Request,
    root: &KeyRing,
    notes: &mut Vec<Note>,
) -> Result<(PathBuf, OpenedBackup), Error> {
    let url = request.snapshot.clone().unwrap_or_else(|| format!("{}/registry", request.url));
    let none = || {
        Error::Unfit(format!(
            "there is no complete backup of the registry at {url}; check that the store is mounted, or name a backup \
             from elsewhere with --snapshot"
        ))
    };
    let location = Location::parse(&url).map_err(Error::Unfit)?;
    let (store, names) = match (&location, location.split()) {
        (Location::Folder(path), _) if path.is_file() => {
            return Ok((path.clone(), OpenedBackup::read(path, None, root)?));
        }
        (Location::Folder(path), _) if matches!(path.try_exists(), Ok(false)) => return Err(none()),
        (Location::Bucket { .. }, Some((parent, name))) if name.ends_with(".snapshot") => {
            (request.open(&parent)?, vec![name])
        }
        _ => {
            let store = request.open(&location)?;
            let names = lookup::newest_first(&store).await?;
            (store, names)
        }
    };
    let mut first_damage = None;
    for (index, name) in names.iter().enumerate() {
        let file = request.work.join(format!("{index}.snapshot"));
        let stored = StoredBackup::named(store.clone(), name).await;
        // `name` may be a completion marker, which is a small file that points to the backup file. If the marker is
        // readable, use the backup file's name in any report of damage.
        let name = stored.as_ref().map_or(name.as_str(), StoredBackup::name).to_owned();
        let opened = match stored {
            Ok(stored) => download(&stored, &file, root).await,
            Err(error) => Err(error),
        };
        match opened {
            Ok(backup) => return Ok((file, backup)),
            Err(error) if is_damage(&error) => {
                let what =
                    format!("the registry's backup {name} is damaged, so an older backup is used: {error}");
                notes.push(Note::new(what, "check the store's disk"));
                first_damage.get_or_insert(format!("{name}: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
    }
    let damaged =
        |first: String| Error::Unfit(format!("every backup of the registry at {url} is damaged; {first}"));
    Err(first_damage.map_or_else(none, damaged))
}

async fn download(
    stored: &StoredBackup,
    file: &Path,
    root: &KeyRing,
) -> Result<OpenedBackup, BackupStoreError> {
    stored.fetch(file).await?;
    Ok(OpenedBackup::read(file, stored.sum(), root)?)
}

fn is_damage(error: &BackupStoreError) -> bool {
    match error {
        BackupStoreError::Store(error) => matches!(error.reason, Reason::Damaged | Reason::Missing),
        BackupStoreError::Backup(error) => matches!(
            error,
            BackupError::Damaged { .. }
                | BackupError::NoSnapshot(_)
                | BackupError::Odd(_)
                | BackupError::Chain(_)
        ),
        BackupStoreError::Ended(_) => false,
    }
}
