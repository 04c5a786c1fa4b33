//! The state of the check that detects whether the server went back in time. The state is kept in `wal_position.json`,
//! in the agent's data directory. The file exists only while a comparison of WAL positions is due, or while the server
//! is closed to tenants.

use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;
use reeve_domain::group::reverted::{Finding, WalPosition};
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::disk;

const FILE: &str = "wal_position.json";
const FORMAT: u32 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Saved {
    /// The WAL position at which PostgreSQL started. It is kept until the registry has compared it with the last known
    /// position. A later position must not be used instead, because newly written WAL could hide that the server went
    /// back in time.
    pub for_registry: Option<WalPosition>,
    /// Like `for_registry`, but kept until it has been compared with the WAL archive.
    pub for_archive: Option<WalPosition>,
    pub finding: Option<Finding>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    state: Saved,
}

/// The file and its content.
pub(in crate::replication) struct PositionFile {
    path: PathBuf,
    saved: Mutex<Saved>,
}

impl PositionFile {
    pub(in crate::replication) fn open(folder: &Path) -> io::Result<PositionFile> {
        let path = folder.join(FILE);
        let stored: Option<Stored> = disk::read_state(&path, Some(FORMAT))?;
        Ok(PositionFile { path, saved: Mutex::new(stored.map(|stored| stored.state).unwrap_or_default()) })
    }

    pub(super) fn get(&self) -> Saved {
        disk::lock(&self.saved).clone()
    }

    /// Changes the state. If the file cannot be written, it is removed, because an outdated position would make a
    /// healthy server look as if it had gone back in time. The state is then kept only in memory.
    pub(super) fn update(&self, change: impl FnOnce(&mut Saved)) {
        let mut saved = disk::lock(&self.saved);
        let before = saved.clone();
        change(&mut saved);
        if *saved == before {
            return;
        }
        let written = match *saved == Saved::default() {
            true => self.remove(),
            false => self.write(saved.clone()).inspect_err(|_| drop(self.remove())),
        };
        if let Err(error) = written {
            warn!(%error, path = %self.path.display(), "cannot save the state of the WAL position check");
        }
    }

    fn write(&self, state: Saved) -> io::Result<()> {
        disk::write_durably(&self.path, &serde_json::to_vec_pretty(&Stored { format: FORMAT, state })?)
    }

    fn remove(&self) -> io::Result<()> {
        if !self.path.exists() {
            return Ok(());
        }
        fs::remove_file(&self.path)?;
        self.path.parent().map_or(Ok(()), |folder| disk::blocking(|| fs::File::open(folder)?.sync_all()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_exists_only_while_a_comparison_is_due() {
        let folder = tempfile::tempdir().unwrap();
        let file = PositionFile::open(folder.path()).unwrap();
        file.update(|saved| saved.for_registry = Some(WalPosition::default()));
        assert_eq!(
            PositionFile::open(folder.path()).unwrap().get().for_registry,
            Some(WalPosition::default())
        );
        file.update(|saved| saved.for_registry = None);
        assert!(!folder.path().join(FILE).exists());
    }
}
