//! Flushes the archive's `Store` to disk. After a disk failure, the store never writes or syncs again.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use reeve_storage::files;

use super::{Store, UNSYNCED_MAX};
use crate::archive::{ArchiveError, watermark};
use reeve_consensus::mutant::Mutant;

impl Store {
    /// Waits until everything written is on disk.
    pub fn flush(&self) -> Result<(), ArchiveError> {
        self.unless_failed(|| self.sync())
    }

    fn sync(&self) -> Result<(), ArchiveError> {
        let disk = ArchiveError::disk;
        self.reserve_space()?;
        self.write_down(|_| true)?;
        let last = self.last();
        self.db.flush()?;
        self.sync_with(File::sync_data, &self.file)?;
        // sled syncs neither its blob files, which hold large values, nor their folder.
        let inside = self.dir.join("sled");
        for path in with_folder(&inside.join("blobs")).map_err(disk("listing the blobs"))? {
            self.sync_with(File::sync_all, &File::open(path).map_err(disk("opening a blob"))?)?;
        }
        self.sync_with(File::sync_all, &File::open(inside).map_err(disk("opening the folder"))?)?;
        watermark::write(&self.dir, last).map_err(disk("setting the durable watermark"))
    }

    /// Syncs a file. Treats any failure as permanent, even a full disk. After a failed sync the kernel marks the
    /// unwritten pages as clean, so a retry would not write them.
    pub(super) fn sync_with(
        &self,
        sync: fn(&File) -> io::Result<()>,
        file: &File,
    ) -> Result<(), ArchiveError> {
        sync(file).map_err(|error| {
            if Mutant::SyncAgain.is_injected() {
                return ArchiveError::disk("syncing the store")(error);
            }
            files::forget_cached(file);
            self.fail(error)
        })
    }

    /// Counts written bytes, and syncs after every `UNSYNCED_MAX` bytes.
    ///
    /// The archive is flushed before each Raft snapshot. Without these small syncs, that flush would need one large
    /// sync. A large sync delays the syncs of the Raft log. It also lets the archive's write queue fill up, and a full
    /// queue blocks the state machine.
    pub(super) fn wrote(&self, bytes: usize) -> Result<(), ArchiveError> {
        if self.unsynced.fetch_add(bytes, Ordering::Relaxed) + bytes < UNSYNCED_MAX {
            return Ok(());
        }
        self.unsynced.store(0, Ordering::Relaxed);
        self.sync_with(File::sync_data, &self.file)
    }

    /// Runs `work` unless the disk has failed. Writing after a failure is unsafe: sled would be unable to record where
    /// new blocks are, and a sync might report success without writing anything.
    pub(super) fn unless_failed(
        &self,
        work: impl FnOnce() -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        self.check_sound()?;
        work().map_err(|error| match error.is_for_good() {
            true => self.fail(error.into()),
            false => error,
        })
    }

    /// Returns an error if the disk has failed.
    pub fn check_sound(&self) -> Result<(), ArchiveError> {
        self.failure.get().map_or(Ok(()), |first| Err(failed(first)))
    }

    /// Records a disk failure. Only the first cause is kept.
    pub fn fail(&self, cause: io::Error) -> ArchiveError {
        let first = self.failure.get_or_init(|| cause);
        files::forget_cached(&self.file);
        failed(first)
    }

    /// Preallocates space, so that sled's writes do not fail on a full disk. After a single failed write, sled accepts
    /// no more writes until it is reopened.
    pub(super) fn reserve_space(&self) -> Result<(), ArchiveError> {
        files::hold_ahead(&self.file).map_err(ArchiveError::disk("preallocating space for the store"))
    }
}

fn failed(cause: &io::Error) -> ArchiveError {
    ArchiveError::Failed(io::Error::new(cause.kind(), cause.to_string()))
}

/// Lists a folder's files, and then the folder itself. The list is empty if the folder does not exist.
fn with_folder(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let files = entries.map(|entry| Ok(entry?.path()));
    files.chain([Ok(folder.to_owned())]).collect()
}
