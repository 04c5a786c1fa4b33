//! Recycles an old snapshot's file: the next snapshot overwrites it.
//!
//! A file that grows changes what the file system notes of it, so each of its flushes waits for the journal, and the
//! log's flushes behind it. Room that is only reserved would change that, too, once it is written to. What has been
//! written before is flushed without the journal, and nothing has to be freed.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::SnapshotStore;

/// No snapshot is called so, and no draft: it is there after a restart, too.
const SPARE: &str = "old.spare";

impl SnapshotStore {
    /// Keeps a file that is no snapshot any more. False: there is another one, or somebody gave it a second name.
    pub(super) fn keep_spare(&self, file: &Path) -> io::Result<bool> {
        let spare = self.folder.join(SPARE);
        let is_kept = fs::metadata(file)?.nlink() == 1 && !spare.try_exists()?;
        if is_kept {
            fs::rename(file, spare)?;
        }
        Ok(is_kept)
    }

    /// A file for a draft: the spare one with all that is in it, or else a new one.
    pub(super) fn file_for(&self, draft: &Path) -> io::Result<File> {
        match fs::rename(self.folder.join(SPARE), draft) {
            Ok(()) => OpenOptions::new().write(true).open(draft),
            Err(_) => File::create(draft),
        }
    }
}

/// Ends a file behind what was written to it last: it may have been longer before.
pub(super) fn end_here(mut file: &File) -> io::Result<()> {
    let end = file.stream_position()?;
    if file.metadata()?.len() > end {
        file.set_len(end)?;
    }
    Ok(())
}
