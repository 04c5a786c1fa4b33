//! A write to the archive adds entries to the audit index, and these entries are buffered in memory. This module
//! tracks the writes whose index entries are not on disk yet.
//!
//! The archive does not mark these writes durable until their index entries are on disk. After a crash, the writes are
//! replayed from the Raft log or fetched from a peer.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::coverage::Coverage;

/// How long the index entries of an audit shard stay in memory before they are written to disk. If the node crashes in
/// that time, it replays the affected changes and appends them to the block file a second time.
pub(super) const GATHERING: Duration = Duration::from_secs(2);
/// The maximum number of index entries in memory. An entry takes about 50 bytes, or 300 if its shard has no other
/// pending entry.
const RECORDS_MAX: usize = 32_768;

/// A write whose index entries are not on disk yet.
pub(super) struct PendingWrite {
    pub at: Instant,
    pub records: usize,
    /// The shards that had no pending entries before this write. Any other shard is already listed in an earlier
    /// `PendingWrite`. When that earlier write is flushed, all of the shard's pending entries go to disk, including
    /// the entries from this write.
    pub shards: Vec<String>,
    /// The revisions that the archive holds after this write. This value is saved to disk only after the index entries
    /// of `shards` are on disk.
    pub known: Coverage,
}

/// The pending writes, oldest first. Handling them in that order spreads the index writes out over time.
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

    /// Whether the oldest write has waited for `GATHERING`, or too many entries are pending.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        let has_waited = |owed: &PendingWrite| now.saturating_duration_since(owed.at) >= GATHERING;
        self.records > RECORDS_MAX || self.oldest().is_some_and(has_waited)
    }

    /// Removes the oldest write, after its entries were written.
    pub(super) fn pop(&mut self) {
        self.records -= self.owed.pop_front().map_or(0, |owed| owed.records);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_due_when_it_is_old_or_too_many_entries_are_pending() {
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
