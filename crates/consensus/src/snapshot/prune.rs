//! Deletes old snapshot files incrementally.
//!
//! A file system frees all of a file's blocks in one journal transaction. On ext4, that takes 50 to 80 ms for 100 MB.
//! Every flush on the same disk waits for this transaction, including flushes of the Raft log.
//!
//! To avoid this delay, one old file is recycled for the next snapshot. Any other old file is unlinked but kept open.
//! After its last reader has finished, it is shrunk step by step in the background.

use std::collections::HashMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use futures::FutureExt;
use parking_lot::Mutex;
use reeve_storage::files;

use super::write::rest;
use super::{KEEP, SnapshotStore, evidence_of, is_same};
use crate::threads::in_background;

/// A file is shrunk by this many bytes at a time, with a pause after each step.
const FREED_AT_ONCE: u64 = 1 << 20;

/// Counts the readers of each snapshot, so that no file is shrunk while it is read. Clones share the counts.
#[derive(Clone, Default)]
pub(super) struct Readers(Arc<Mutex<HashMap<PathBuf, ReaderCount>>>);

/// The readers of one path.
#[derive(Default)]
struct ReaderCount {
    readers: usize,
    /// Files that were unlinked from this path while it had readers. They are freed when the last reader finishes.
    gone: Vec<File>,
}

/// Counts as one reader until dropped.
pub(super) struct ReaderGuard {
    readers: Readers,
    path: PathBuf,
}

impl Readers {
    /// Registers a reader. Call this before opening the file.
    ///
    /// Pruning first removes the file's name and then checks for readers. If a reader opened the file before it
    /// registered, pruning could miss that reader and shrink the file during the read.
    pub(super) fn begin(&self, path: &Path) -> ReaderGuard {
        self.0.lock().entry(path.to_owned()).or_default().readers += 1;
        ReaderGuard { readers: self.clone(), path: path.to_owned() }
    }

    #[cfg(test)]
    pub(super) fn exist(&self) -> bool {
        !self.0.lock().is_empty()
    }

    fn are_at(&self, path: &Path) -> bool {
        self.0.lock().contains_key(path)
    }

    /// Frees a file that was unlinked from `path`, after its last reader has finished.
    fn free_behind(&self, path: &Path, file: File) {
        match self.0.lock().get_mut(path) {
            Some(read) => read.gone.push(file),
            None => free(file),
        }
    }
}

impl Drop for ReaderGuard {
    fn drop(&mut self) {
        let mut all = self.readers.0.lock();
        let Some(read) = all.get_mut(&self.path) else {
            return;
        };
        read.readers -= 1;
        if read.readers == 0 {
            std::mem::take(&mut read.gone).into_iter().for_each(free);
            all.remove(&self.path);
        }
    }
}

impl SnapshotStore {
    /// Removes old and damaged snapshots after a new one has been added.
    pub(super) fn prune(&self) -> io::Result<()> {
        let mut whole = Vec::new();
        for path in self.files()? {
            // A damaged snapshot can be removed now, because there is a new snapshot. The hard link that keeps the
            // file as evidence stays.
            match is_same(&path, &evidence_of(&path))? {
                true => fs::remove_file(&path)?,
                false => whole.push(path),
            }
        }
        let mut older = whole.iter().rev().skip(KEEP);
        older.try_for_each(|path| self.put_away(path))
    }

    fn put_away(&self, path: &Path) -> io::Result<()> {
        if fs::metadata(path)?.len() <= FREED_AT_ONCE {
            return fs::remove_file(path);
        }
        // Rename first, so that a power cut cannot leave a partly freed file under a snapshot's name.
        let gone = path.with_extension("tmp");
        files::rename(path, &gone)?;
        if !self.readers.are_at(path) && self.keep_spare(&gone)? {
            return Ok(());
        }
        if let Some(file) = take_name(&gone)? {
            self.readers.free_behind(path, file);
        }
        Ok(())
    }
}

/// Deletes a file that has no readers.
pub(super) fn delete_unread(path: &Path) -> io::Result<()> {
    take_name(path)?.into_iter().for_each(free);
    Ok(())
}

/// Unlinks a file. For a large file, returns an open handle, which the caller must use to free the file's blocks.
fn take_name(path: &Path) -> io::Result<Option<File>> {
    let is_large = fs::metadata(path)?.len() > FREED_AT_ONCE;
    let file = is_large.then(|| OpenOptions::new().write(true).open(path));
    let file = file.transpose()?;
    fs::remove_file(path)?;
    Ok(file)
}

/// Frees an unlinked file in the background, because votes and appends may be waiting for the calling thread.
fn free(file: File) {
    let work = move || {
        if let Err(error) = free_piece_by_piece(&file) {
            tracing::warn!(%error, "cannot shrink an old snapshot gradually; freeing the rest at once");
        }
    };
    // Polling the future once starts the thread; nothing waits for the result. If the thread cannot start, the handle
    // is dropped here, which frees the whole file at once.
    drop(in_background(work).now_or_never());
}

/// Shrinks an unlinked file step by step on this thread, with pauses.
pub(crate) fn free_piece_by_piece(file: &File) -> io::Result<()> {
    let about = file.metadata()?;
    // A file that still has a link, such as evidence of damage, is left intact.
    let mut left = if about.nlink() == 0 { about.len() } else { 0 };
    while left > FREED_AT_ONCE {
        let since = Instant::now();
        left -= FREED_AT_ONCE;
        file.set_len(left)?;
        // Without a sync, the file system would merge many steps into one journal transaction.
        file.sync_all()?;
        rest(since);
    }
    Ok(())
}
