//! Keeps an old snapshot's file as a spare, so that the next snapshot can overwrite it instead of growing a new file.
//!
//! When a file grows, its metadata changes. Each flush of such a file needs a commit of the file system's journal,
//! which delays the flushes of the Raft log. Preallocation does not help, because writing to preallocated space
//! changes metadata too. But overwriting existing blocks needs no journal commit. Recycling also means that the old
//! file's blocks need not be freed.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::SnapshotStore;

/// The name of the spare file. It does not look like the name of a snapshot or a draft, so neither pruning nor the
/// cleanup at startup deletes the file.
const SPARE: &str = "old.spare";

impl SnapshotStore {
    /// Keeps an old snapshot's file as the spare. Does nothing and returns false if a spare already exists, or if the
    /// file has a second hard link.
    pub(super) fn keep_spare(&self, file: &Path) -> io::Result<bool> {
        let spare = self.folder.join(SPARE);
        let is_kept = fs::metadata(file)?.nlink() == 1 && !spare.try_exists()?;
        if is_kept {
            fs::rename(file, spare)?;
        }
        Ok(is_kept)
    }

    /// Opens the temporary file (the draft) to which a new snapshot is written. If there is a spare file, reuses it
    /// without clearing its old content. Otherwise creates a new file.
    pub(super) fn file_for(&self, draft: &Path) -> io::Result<File> {
        match fs::rename(self.folder.join(SPARE), draft) {
            Ok(()) => OpenOptions::new().write(true).open(draft),
            Err(_) => File::create(draft),
        }
    }
}

/// Truncates a file at its current position, since a recycled file may be longer than the new snapshot.
pub(super) fn truncate_here(mut file: &File) -> io::Result<()> {
    let end = file.stream_position()?;
    if file.metadata()?.len() > end {
        file.set_len(end)?;
    }
    Ok(())
}
