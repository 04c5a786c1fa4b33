//! Deletes old snapshot files incrementally.
//!
//! A file system frees what a file holds in one step of its journal, and every flush on that disk waits for the step to
//! end, the log's too: on ext4 50 to 80 ms for a hundred megabytes. So one file is kept for the next snapshot. Any other
//! loses its name at once, and what it holds in the background, once nobody reads it any more.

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

/// Freed between two rests of the disk.
const FREED_AT_ONCE: u64 = 1 << 20;

/// Who reads which snapshot and needs it to its end. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Readers(Arc<Mutex<HashMap<PathBuf, ReaderCount>>>);

/// A snapshot that is read.
#[derive(Default)]
struct ReaderCount {
    readers: usize,
    /// Files that have lost this name meanwhile.
    gone: Vec<File>,
}

/// One who reads.
pub(super) struct ReaderGuard {
    readers: Readers,
    path: PathBuf,
}

impl Readers {
    /// Comes before the file is opened: whoever takes it away has taken its name first, and looks here then.
    pub(super) fn begin(&self, path: &Path) -> ReaderGuard {
        self.0.lock().entry(path.to_owned()).or_default().readers += 1;
        ReaderGuard { readers: self.clone(), path: path.to_owned() }
    }

    #[cfg(test)]
    pub(super) fn are_there(&self) -> bool {
        !self.0.lock().is_empty()
    }

    fn are_at(&self, path: &Path) -> bool {
        self.0.lock().contains_key(path)
    }

    /// Frees a file that had this name, once nobody reads it any more.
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
    /// Makes room behind a snapshot that has got its place.
    pub(super) fn prune(&self) -> io::Result<()> {
        let mut whole = Vec::new();
        for path in self.files()? {
            // A damaged one kept its place for as long as there was no other. It stays as evidence.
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
        // After a power cut half a snapshot must not be found under its name.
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

/// Takes away a file that nobody reads.
pub(super) fn take_away(path: &Path) -> io::Result<()> {
    take_name(path)?.into_iter().for_each(free);
    Ok(())
}

/// Takes a file's name away. What comes back holds much, and is to be freed.
fn take_name(path: &Path) -> io::Result<Option<File>> {
    let is_large = fs::metadata(path)?.len() > FREED_AT_ONCE;
    let file = is_large.then(|| OpenOptions::new().write(true).open(path));
    let file = file.transpose()?;
    fs::remove_file(path)?;
    Ok(file)
}

/// Frees a file that has no name any more, in the background: votes and appends may wait for whoever calls this.
fn free(file: File) {
    let work = move || {
        if let Err(error) = free_piece_by_piece(&file) {
            tracing::warn!(%error, "cannot shrink an old snapshot gradually; freeing the rest at once");
        }
    };
    // It begins with this, and nobody waits for its end. Without a thread all of the file is freed here.
    drop(in_background(work).now_or_never());
}

/// Does the same here, and takes its time.
pub(crate) fn free_piece_by_piece(file: &File) -> io::Result<()> {
    let about = file.metadata()?;
    // Evidence has a second name, and is kept whole.
    let mut left = if about.nlink() == 0 { about.len() } else { 0 };
    while left > FREED_AT_ONCE {
        let since = Instant::now();
        left -= FREED_AT_ONCE;
        file.set_len(left)?;
        // Left to the journal, many pieces would be freed in one step after all.
        file.sync_all()?;
        rest(since);
    }
    Ok(())
}
