//! Tracks writes whose audit index entries are still only in memory.
//!
//! The store does not mark them durable until the index is on disk. After a crash they are replayed from the log or
//! fetched from a peer.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::coverage::Coverage;

/// How long a shard's records gather. What a crash takes is written to the block file once more.
pub(super) const GATHERING: Duration = Duration::from_secs(2);
/// Records that wait at the most: about 50 bytes each, and 300 where each is of another shard.
const RECORDS_MAX: usize = 32_768;

/// One write.
pub(super) struct PendingWrite {
    pub at: Instant,
    pub records: usize,
    /// Those that had no record waiting before it. The others are written down with an earlier write.
    pub shards: Vec<String>,
    /// What is true on the disk once these are written down.
    pub known: Coverage,
}

/// Oldest first, so that the work of writing down is spread as the writes were.
#[derive(Default)]
pub(super) struct Backlog {
    owed: VecDeque<PendingWrite>,
    records: usize,
}

impl Backlog {
    pub(super) fn push(&mut self, owed: PendingWrite) {
        self.records += owed.records;
        self.owed.push_back(owed);
    }

    pub(super) fn oldest(&self) -> Option<&PendingWrite> {
        self.owed.front()
    }

    /// Whether the oldest has waited long enough, or too many wait.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        let has_waited = |owed: &PendingWrite| now.saturating_duration_since(owed.at) >= GATHERING;
        self.records > RECORDS_MAX || self.oldest().is_some_and(has_waited)
    }

    /// The oldest is written down.
    pub(super) fn pop(&mut self) {
        self.records -= self.owed.pop_front().map_or(0, |owed| owed.records);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_due_by_its_age_or_by_how_many_wait() {
        let (at, mut backlog) = (Instant::now(), Backlog::default());
        let owed = |records| PendingWrite { at, records, shards: Vec::new(), known: Coverage::default() };
        assert!(!backlog.is_due(at + GATHERING));
        backlog.push(owed(1));
        backlog.push(owed(RECORDS_MAX - 1));
        assert!(!backlog.is_due(at + GATHERING / 2) && backlog.is_due(at + GATHERING));
        backlog.push(owed(1));
        assert!(backlog.is_due(at));
        backlog.pop();
        assert!(!backlog.is_due(at));
    }
}
