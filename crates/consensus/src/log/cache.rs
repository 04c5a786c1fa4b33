//! Caches the newest log entries, so that they seldom have to be decrypted when they are replicated or applied.

use std::collections::VecDeque;

use openraft::EntryPayload;

use crate::types::Entry;

/// The cache's size limit. A follower that is briefly disconnected falls behind by about a third of this size.
const BYTES_MAX: usize = 12 << 20;
const ENTRIES_MAX: usize = 15_000;

/// Consecutive entries, ending with the last entry of the log.
#[derive(Default)]
pub(crate) struct EntryCache {
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl EntryCache {
    /// Adds newly appended entries. If the cache then exceeds a limit, evicts the oldest entries.
    pub(crate) fn append(&mut self, entries: impl IntoIterator<Item = Entry>) {
        for entry in entries {
            let follows = self.entries.back().map(|last| last.log_id.index + 1);
            if follows.is_some_and(|next| next != entry.log_id.index) {
                self.entries.clear();
                self.bytes = 0;
            }
            self.bytes += size(&entry);
            self.entries.push_back(entry);
        }
        while self.bytes > BYTES_MAX || self.entries.len() > ENTRIES_MAX {
            self.drop_first();
        }
    }

    /// Removes the entries at and after `from`.
    pub(crate) fn truncate(&mut self, from: u64) {
        while self.entries.back().is_some_and(|last| last.log_id.index >= from) {
            let last = self.entries.pop_back();
            self.bytes -= last.as_ref().map_or(0, size);
        }
    }

    /// Removes the entries up to and including `upto`. Returns them, so that the caller can free them outside its lock.
    pub(crate) fn purge(&mut self, upto: u64) -> VecDeque<Entry> {
        let purged = self.entries.partition_point(|entry| entry.log_id.index <= upto);
        let kept = self.entries.split_off(purged);
        let purged = std::mem::replace(&mut self.entries, kept);
        self.bytes -= purged.iter().map(size).sum::<usize>();
        purged
    }

    /// The entries in `from..to`, or `None` if `from` is not cached.
    /// The result is limited to `bytes_max`, but includes the first entry even if that entry is larger.
    pub(crate) fn read(&self, from: u64, to: u64, bytes_max: usize) -> Option<Vec<Entry>> {
        let first = self.entries.front()?.log_id.index;
        let skipped = usize::try_from(from.checked_sub(first)?).ok()?;
        if skipped >= self.entries.len() {
            return None;
        }
        let (mut found, mut bytes) = (Vec::new(), 0);
        let wanted = self.entries.iter().skip(skipped);
        for entry in wanted.take_while(|entry| entry.log_id.index < to) {
            bytes += size(entry);
            if bytes > bytes_max && !found.is_empty() {
                break;
            }
            found.push(entry.clone());
        }
        Some(found)
    }

    fn drop_first(&mut self) {
        let first = self.entries.pop_front();
        self.bytes -= first.as_ref().map_or(0, size);
    }
}

/// The approximate size of an entry in memory.
pub(crate) fn size(entry: &Entry) -> usize {
    let payload = match &entry.payload {
        EntryPayload::Normal(payload) => payload.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    std::mem::size_of::<Entry>() + payload
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Payload, log_id};

    fn entry(term: u64, index: u64, bytes: usize) -> Entry {
        Entry {
            log_id: log_id(term, 1, index),
            payload: EntryPayload::Normal(Payload(vec![0; bytes].into())),
        }
    }

    fn run(from: u64, to: u64) -> EntryCache {
        let mut recent = EntryCache::default();
        recent.append((from..to).map(|index| entry(1, index, 10)));
        recent
    }

    fn read(recent: &EntryCache, from: u64, to: u64) -> Option<Vec<u64>> {
        let found = recent.read(from, to, usize::MAX)?;
        Some(found.iter().map(|entry| entry.log_id.index).collect())
    }

    #[test]
    fn cache_serves_a_read_only_if_its_first_entry_is_cached() {
        let recent = run(5, 9);
        assert_eq!(read(&recent, 5, 100), Some(vec![5, 6, 7, 8]));
        assert_eq!(read(&recent, 6, 8), Some(vec![6, 7]));
        assert_eq!(read(&recent, 4, 8), None);
        assert_eq!(read(&recent, 9, 10), None);
        assert_eq!(read(&EntryCache::default(), 0, 1), None);
        let small = recent.read(5, 9, 1).map(|found| found.len());
        assert_eq!(small, Some(1), "a read returns at least one entry, even above the size limit");
    }

    #[test]
    fn truncated_and_purged_entries_are_never_returned() {
        let mut recent = run(5, 9);
        recent.truncate(7);
        recent.append([entry(2, 7, 10)]);
        let terms: Vec<u64> = recent
            .read(5, 8, usize::MAX)
            .unwrap()
            .iter()
            .map(|entry| entry.log_id.committed_leader_id().term)
            .collect();
        assert_eq!(terms, [1, 1, 2]);
        let purged: Vec<u64> = recent.purge(6).iter().map(|entry| entry.log_id.index).collect();
        assert_eq!(purged, [5, 6], "the caller gets the purged entries");
        assert_eq!(read(&recent, 6, 8), None);
        assert_eq!(read(&recent, 7, 8), Some(vec![7]));
        recent.truncate(0);
        assert_eq!((recent.entries.len(), recent.bytes), (0, 0));
    }

    #[test]
    fn a_gap_clears_the_entries_before_it() {
        let mut recent = run(5, 9);
        recent.append([entry(1, 20, 10)]);
        assert_eq!(read(&recent, 8, 21), None);
        assert_eq!(read(&recent, 20, 21), Some(vec![20]));
    }

    #[test]
    fn the_oldest_entries_are_evicted() {
        let mut recent = EntryCache::default();
        recent.append((0..70).map(|index| entry(1, index, 1 << 20)));
        assert!(recent.bytes <= BYTES_MAX);
        assert_eq!(read(&recent, 0, 70), None);
        assert_eq!(read(&recent, 69, 70), Some(vec![69]));
    }
}
