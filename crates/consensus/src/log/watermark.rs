//! The durable watermark: the highest flushed entry, kept in a separate file.
//!
//! If the log ends before its watermark, the log was rolled back or damaged.
//!
//! The file also holds the vote, because a node that forgets its vote could vote twice in one term.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use reeve_storage::files::{self, AtomicWrite, Durability};
use serde::{Deserialize, Serialize};

use super::wal::{WalVote, to_wal};
use crate::data_dir::REJOIN;
use crate::data_dir::recovery::RECOVER;
use crate::types::{LogId, log_id};

const FILE: &str = "durable.json";

/// Tracks the highest flushed entry and vote. Holds both the current values and the values last saved to the file.
pub(crate) struct DurableWatermark {
    path: PathBuf,
    state: Mutex<WatermarkState>,
    /// Held while the file is written. This is a separate lock, so that an update of `state` never waits for the disk.
    writing: Mutex<()>,
    /// Whether the file is damaged. Only `open_remains`, which recovery uses, accepts a damaged file.
    is_damaged: bool,
}

#[derive(Default)]
struct WatermarkState {
    reached: DurablePosition,
    saved: DurablePosition,
    /// Counts truncations. A flush that began before a truncation may cover entries that are gone.
    cuts: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct DurablePosition {
    last: Option<LogId>,
    vote: Option<WalVote>,
}

/// The end of the log at the time when a flush began.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogEnd {
    last: Option<LogId>,
    cuts: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct OnDisk {
    term: u64,
    node: u64,
    index: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    vote: Option<WalVote>,
    crc32c: u32,
}

impl OnDisk {
    fn of(id: &LogId, vote: Option<WalVote>) -> OnDisk {
        let ((term, node), index) = to_wal(id);
        let crc32c = OnDisk::sum(term, node, index, vote);
        OnDisk { term, node, index, vote, crc32c }
    }

    fn sum(term: u64, node: u64, index: u64, vote: Option<WalVote>) -> u32 {
        let mut text = format!("{term}/{node}/{index}");
        if let Some(((term, node), committed)) = vote {
            text += &format!("/{term}/{node}/{committed}");
        }
        crc32c::crc32c(text.as_bytes())
    }
}

impl DurableWatermark {
    pub(crate) fn open(folder: &Path) -> io::Result<DurableWatermark> {
        let path = folder.join(FILE);
        let saved = match fs::read(&path) {
            Ok(bytes) => DurableWatermark::parse(&path, &bytes)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => DurablePosition::default(),
            Err(error) => return Err(error),
        };
        Ok(DurableWatermark::at(path, saved))
    }

    /// Like `open`, but for recovery: a damaged file is treated as an empty watermark instead of an error.
    pub(crate) fn open_remains(folder: &Path) -> io::Result<DurableWatermark> {
        match DurableWatermark::open(folder) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(DurableWatermark {
                is_damaged: true,
                ..DurableWatermark::at(folder.join(FILE), DurablePosition::default())
            }),
            opened => opened,
        }
    }

    fn at(path: PathBuf, saved: DurablePosition) -> DurableWatermark {
        let known = WatermarkState { reached: saved, saved, cuts: 0 };
        DurableWatermark { path, state: Mutex::new(known), writing: Mutex::new(()), is_damaged: false }
    }

    fn parse(path: &Path, bytes: &[u8]) -> io::Result<DurablePosition> {
        let damaged = |where_: String| {
            let why = format!("{} is damaged: {where_}; {REJOIN}", path.display());
            io::Error::new(io::ErrorKind::InvalidData, why)
        };
        let read: OnDisk = serde_json::from_slice(bytes).map_err(|error| damaged(error.to_string()))?;
        let sum = OnDisk::sum(read.term, read.node, read.index, read.vote);
        if read.crc32c != sum {
            let all = bytes.len();
            return Err(damaged(format!(
                "the checksum of its {all} bytes is {sum}, but it records {}",
                read.crc32c
            )));
        }
        Ok(DurablePosition { last: Some(log_id(read.term, read.node, read.index)), vote: read.vote })
    }

    /// Fails if the log's last entry or its vote is older than the watermark.
    pub(crate) fn check(&self, last: Option<&LogId>, vote: Option<&WalVote>) -> io::Result<()> {
        let refused = |what: String| {
            let path = self.path.display();
            let why = format!(
                "{what} according to {path}: the folder was rolled back or damaged; {REJOIN}; {RECOVER}"
            );
            Err(io::Error::new(io::ErrorKind::InvalidData, why))
        };
        if let Some(was) = self.lacking(last) {
            let (is, was) = (last.map(|id| id.index), Some(was.index));
            return refused(format!("the log ends at {is:?}, but {was:?} was already flushed to disk"));
        }
        let saved = self.state.lock().saved.vote;
        if saved.as_ref() > vote {
            return refused(format!("the last vote is {vote:?}, but {saved:?} was already flushed to disk"));
        }
        Ok(())
    }

    /// If a log that ends at `last` does not reach the watermark, returns the id of the entry at the watermark.
    pub(crate) fn lacking(&self, last: Option<&LogId>) -> Option<LogId> {
        let was = self.state.lock().saved.last?;
        // Comparing the ids is not enough, because an id with a later term is greater even if its index is lower.
        // A log that ends below the watermark's index has lost entries, whatever its last term is. A legitimate
        // truncation would have lowered the watermark first.
        let is_there = last.is_some_and(|last| was <= *last && was.index <= last.index);
        (!is_there).then_some(was)
    }

    /// Whether the watermark's file is damaged.
    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// The last entry that is known to be durable.
    pub(crate) fn flushed(&self) -> u64 {
        self.state.lock().reached.last.map_or(0, |id| id.index)
    }

    /// Captures the end of the log for a flush that begins now.
    pub(crate) fn end(&self, last: Option<LogId>) -> LogEnd {
        LogEnd { last, cuts: self.state.lock().cuts }
    }

    /// Records a finished flush, unless the log was truncated after the flush began.
    pub(crate) fn reached(&self, end: LogEnd) {
        let mut state = self.state.lock();
        if end.cuts == state.cuts {
            state.reached.last = state.reached.last.max(end.last);
        }
    }

    /// Records a flushed vote.
    pub(crate) fn voted(&self, vote: WalVote) {
        let mut state = self.state.lock();
        state.reached.vote = state.reached.vote.max(Some(vote));
    }

    /// Saves the watermark if it has changed.
    pub(crate) fn save(&self) -> io::Result<()> {
        let _lock = self.writing.lock();
        let (reached, saved) = {
            let state = self.state.lock();
            (state.reached, state.saved)
        };
        // A node without any entry has acknowledged nothing yet, so its vote alone is not saved.
        let Some(last) = reached.last.filter(|_| reached != saved) else {
            return Ok(());
        };
        self.write(&OnDisk::of(&last, reached.vote))?;
        self.state.lock().saved = reached;
        Ok(())
    }

    /// Lowers the watermark. Call this before truncating the log.
    pub(crate) fn lower(&self, to: Option<LogId>) -> io::Result<()> {
        let _lock = self.writing.lock();
        let vote = {
            let mut state = self.state.lock();
            state.cuts += 1;
            if state.reached.last <= to && state.saved.last <= to {
                return Ok(());
            }
            state.reached.last = to;
            state.reached.vote
        };
        let written = to.map(|id| self.write(&OnDisk::of(&id, vote))).transpose();
        let saved = match written {
            Ok(Some(())) => DurablePosition { last: to, vote },
            // If the disk is too full to write the lower watermark, the next arm deletes the file instead. The old
            // watermark must not remain, because it covers entries that are about to be truncated.
            Err(error) if !files::is_full(&error) => return Err(error),
            Ok(None) | Err(_) => {
                if self.path.exists() {
                    fs::remove_file(&self.path)?;
                }
                DurablePosition::default()
            }
        };
        self.sync_folder()?;
        self.state.lock().saved = saved;
        Ok(())
    }

    fn write(&self, mark: &OnDisk) -> io::Result<()> {
        AtomicWrite::new(&self.path)
            .temporary(self.path.with_extension("tmp"))
            .mode(0o666)
            .durability(Durability::ContentOnly)
            .write(&serde_json::to_vec(mark)?)
    }

    /// Syncs the directory, to make a lowered watermark durable.
    ///
    /// `save` skips this sync because it only raises the watermark. If a power cut undoes that write, the previous,
    /// lower watermark is still valid.
    fn sync_folder(&self) -> io::Result<()> {
        match self.path.parent() {
            Some(folder) => fs::File::open(folder)?.sync_all(),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_that_began_before_a_truncation_does_not_raise_the_watermark() {
        let folder = tempfile::tempdir().unwrap();
        let mark = DurableWatermark::open(folder.path()).unwrap();
        let early = mark.end(Some(log_id(1, 1, 20)));
        mark.lower(Some(log_id(1, 1, 10))).unwrap();
        mark.reached(early);
        mark.save().unwrap();
        let again = DurableWatermark::open(folder.path()).unwrap();
        assert!(again.check(Some(&log_id(1, 1, 10)), None).is_ok());
        mark.reached(mark.end(Some(log_id(2, 1, 12))));
        mark.save().unwrap();
        let again = DurableWatermark::open(folder.path()).unwrap();
        assert!(again.check(Some(&log_id(2, 1, 12)), None).is_ok());
        assert!(
            again.check(Some(&log_id(1, 1, 30)), None).is_err(),
            "a higher index in an older term is not enough"
        );
        assert!(
            again.check(Some(&log_id(3, 1, 11)), None).is_err(),
            "a lower index in a newer term is not enough"
        );
        assert!(again.check(None, None).is_err());
    }

    #[test]
    fn a_modified_watermark_is_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let mark = DurableWatermark::open(folder.path()).unwrap();
        mark.reached(mark.end(Some(log_id(1, 1, 20))));
        mark.save().unwrap();
        let path = folder.path().join("durable.json");
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text.replace("20", "2")).unwrap();
        let error = DurableWatermark::open(folder.path()).err().unwrap().to_string();
        assert!(error.contains("damaged"), "{error}");
    }

    #[test]
    fn a_vote_older_than_the_watermark_is_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let mark = DurableWatermark::open(folder.path()).unwrap();
        let last = log_id(1, 1, 20);
        mark.reached(mark.end(Some(last)));
        mark.voted(((3, 2), 0));
        mark.save().unwrap();
        mark.lower(Some(log_id(1, 1, 10))).unwrap();
        let again = DurableWatermark::open(folder.path()).unwrap();
        assert!(again.check(Some(&last), Some(&((3, 2), 0))).is_ok());
        assert!(again.check(Some(&last), Some(&((3, 2), 1))).is_ok());
        for forgotten in [None, Some(((2, 3), 1))] {
            let error = again.check(Some(&last), forgotten.as_ref()).unwrap_err().to_string();
            assert!(error.contains("the last vote"), "{error}");
        }
    }

    #[test]
    fn a_watermark_without_a_vote_is_still_readable() {
        let folder = tempfile::tempdir().unwrap();
        let sum = crc32c::crc32c(b"1/2/30");
        let text = format!(r#"{{"term":1,"node":2,"index":30,"crc32c":{sum}}}"#);
        std::fs::write(folder.path().join("durable.json"), text).unwrap();
        let mark = DurableWatermark::open(folder.path()).unwrap();
        assert!(mark.check(Some(&log_id(1, 2, 30)), None).is_ok());
        assert!(mark.check(Some(&log_id(1, 2, 29)), None).is_err());
    }
}
