//! Uses a local folder as an object store.

use std::fmt::Display;
use std::fs;
use std::path::Path;

use object_store::local::LocalFileSystem;

use super::error::{Reason, StoreError};

/// Opens the folder, creating it if it is missing. Every write is synced.
pub(super) fn open(folder: &Path) -> Result<LocalFileSystem, StoreError> {
    fs::create_dir_all(folder).map_err(|error| failed(folder, error))?;
    let store = LocalFileSystem::new_with_prefix(folder).map_err(|error| failed(folder, error))?;
    Ok(store.with_fsync(true))
}

/// Removes the files of abandoned uploads, which `object_store` names `<name>#<number>`, and returns their number.
pub(super) fn abort_uploads(folder: &Path, is_abandoned: impl Fn(&str) -> bool) -> Result<usize, StoreError> {
    let mut aborted = 0;
    for entry in fs::read_dir(folder).map_err(|error| failed(folder, error))? {
        let entry = entry.map_err(|error| failed(folder, error))?;
        let name = entry.file_name();
        let abandoned = name
            .to_str()
            .and_then(|name| name.rsplit_once('#'))
            .is_some_and(|(name, number)| number.parse::<u32>().is_ok() && is_abandoned(name));
        if abandoned {
            fs::remove_file(entry.path()).map_err(|error| failed(folder, error))?;
            aborted += 1;
        }
    }
    Ok(aborted)
}

fn failed(folder: &Path, error: impl Display) -> StoreError {
    StoreError::new(Reason::Folder, format!("{}: {error}", folder.display()))
}
