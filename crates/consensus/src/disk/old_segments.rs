//! Frees purged log segments incrementally, like old snapshots.
//!
//! The log's writer takes an old file's name away. With its last name and handle all of a file is freed at once, and the
//! next flush waits: 18 ms for one. So each is held open from here while it has its name, and freed by and by.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::mem;
use std::path::PathBuf;

use crate::snapshot::free_piece_by_piece;

/// The files that the log has behind the newest one.
#[derive(Default)]
pub(super) struct OldSegments(BTreeMap<PathBuf, File>);

impl OldSegments {
    /// Takes hold of these. What was held and is not among them any more comes back.
    pub(super) fn check(&mut self, files: &[PathBuf]) -> Vec<File> {
        let is_there = |(path, _): &(PathBuf, File)| files.contains(path);
        let (mut held, gone): (BTreeMap<_, _>, BTreeMap<_, _>) =
            mem::take(&mut self.0).into_iter().partition(is_there);
        for path in files {
            // One that cannot be held is freed at once when it goes.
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

/// Frees files that the log threw away, one after the other. What somebody gave another name is kept whole.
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
    fn what_has_no_name_is_freed_and_what_has_another_one_is_kept() {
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
        assert!(sizes().eq([3, 3]), "nothing was freed with their names");
        free(gone);
        assert!(sizes().eq([1, 3]), "{:?}", sizes().collect::<Vec<_>>());
    }
}
