//! Frees the disk space of purged log files gradually. Old snapshots are freed in the same way.
//!
//! When the log is purged, its writer thread unlinks the old files. If an unlinked file has no open handle, the file
//! system frees the whole file at once, which delays the next flush by about 18 ms. So this module keeps each file
//! open, and shrinks the file in small steps after the writer has unlinked it.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::mem;
use std::path::PathBuf;

use crate::snapshot::free_piece_by_piece;

/// Open handles to all log files except the newest.
#[derive(Default)]
pub(super) struct OldSegments(BTreeMap<PathBuf, File>);

impl OldSegments {
    /// Keeps a handle open for each of `files`. Removes and returns the handles of files that are no longer in `files`.
    pub(super) fn check(&mut self, files: &[PathBuf]) -> Vec<File> {
        let is_there = |(path, _): &(PathBuf, File)| files.contains(path);
        let (mut held, gone): (BTreeMap<_, _>, BTreeMap<_, _>) =
            mem::take(&mut self.0).into_iter().partition(is_there);
        for path in files {
            // Failing to open a file is harmless. Its space is then freed in one step instead of gradually.
            if !held.contains_key(path)
                && let Ok(file) = OpenOptions::new().write(true).open(path)
            {
                held.insert(path.clone(), file);
            }
        }
        self.0 = held;
        gone.into_values().collect()
    }
}

/// Frees purged log files one after another. A file that still has a hard link is left intact.
pub(super) fn free(thrown_away: Vec<File>) {
    for file in thrown_away {
        if let Err(error) = free_piece_by_piece(&file) {
            tracing::warn!(%error, "cannot shrink an old log file gradually; freeing the rest at once");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_unlinked_file_is_freed_and_a_hard_linked_one_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let files = ["1.wal", "2.wal"].map(|name| folder.path().join(name));
        for path in &files {
            fs::write(path, vec![7; 3 << 20]).unwrap();
        }
        let mut log = OldSegments::default();
        assert!(log.check(&files).is_empty());
        fs::hard_link(&files[1], folder.path().join("kept")).unwrap();
        files.iter().for_each(|path| fs::remove_file(path).unwrap());
        let gone = log.check(&[]);
        let seen: Vec<File> = gone.iter().map(|file| file.try_clone().unwrap()).collect();
        let sizes = || seen.iter().map(|file| file.metadata().unwrap().len() >> 20);
        assert!(sizes().eq([3, 3]), "unlinking frees nothing");
        free(gone);
        assert!(sizes().eq([1, 3]), "{:?}", sizes().collect::<Vec<_>>());
    }
}
