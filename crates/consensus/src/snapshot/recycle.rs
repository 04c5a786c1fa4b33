//! Recycles an old snapshot's file: the next snapshot overwrites it.
//!
//! A growing file changes file system metadata, so each of its flushes waits for the journal and delays the log's
//! flushes. Writing to preallocated space changes metadata too. Overwriting blocks that were written before needs no
//! journal commit, and nothing has to be freed.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::SnapshotStore;

/// This name matches neither snapshots nor drafts, so the file survives a restart.
const SPARE: &str = "old.spare";

impl SnapshotStore {
    /// Keeps a former snapshot as the spare file. Returns false if there is a spare already, or the file has a hard
    /// link.
    pub(super) fn keep_spare(&self, file: &Path) -> io::Result<bool> {
        let spare = self.folder.join(SPARE);
        let is_kept = fs::metadata(file)?.nlink() == 1 && !spare.try_exists()?;
        if is_kept {
            fs::rename(file, spare)?;
        }
        Ok(is_kept)
    }

    /// Opens the file for a draft: the spare one with its old content, or else a new one.
    pub(super) fn file_for(&self, draft: &Path) -> io::Result<File> {
        match fs::rename(self.folder.join(SPARE), draft) {
            Ok(()) => OpenOptions::new().write(true).open(draft),
            Err(_) => File::create(draft),
        }
    }
}

/// Truncates a file at its current position, since a recycled file may be longer.
pub(super) fn end_here(mut file: &File) -> io::Result<()> {
    let end = file.stream_position()?;
    if file.metadata()?.len() > end {
        file.set_len(end)?;
    }
    Ok(())
}
