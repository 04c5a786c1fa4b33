//! The audit index: maps a shard and sequence number to the revision that holds the record.
//!
//! ```text
//! note ─► memory ─ write_down, one shard at a time ─► `pages`: (shard, sequence / 64) → up to 64 revisions
//! find ◄─ memory, then `pages`, then `audit`: (shard, sequence) → revision, the format of older releases
//! ```
//! A tenant's audit records come in bursts. For example, onboarding writes about nine records within seconds. The
//! index buffers its entries in memory, so that a burst causes only one write to sled.
//!
//! The index is neither encrypted nor trusted: readers verify the shard and sequence of each record they find.

use std::collections::{BTreeMap, HashMap};

use parking_lot::Mutex;
use sled::{Db, Tree};

use super::ArchiveError;

/// How many consecutive sequence numbers one page covers.
const PAGE: u64 = 64;
const REVISION_BYTES: usize = 8;

type RevisionsBySequence = BTreeMap<u64, u64>;

/// The audit index. One thread writes, and any thread may read.
pub(super) struct AuditIndex {
    singles: Tree,
    pages: Tree,
    /// The entries that are not in a page yet, by shard.
    noted: Mutex<HashMap<String, RevisionsBySequence>>,
}

impl AuditIndex {
    pub(super) fn open(db: &Db) -> Result<AuditIndex, ArchiveError> {
        Ok(AuditIndex {
            singles: db.open_tree("audit")?,
            pages: db.open_tree("pages")?,
            noted: Mutex::default(),
        })
    }

    /// Writes one entry in the unpaged format, which older releases can read.
    pub(super) fn write_single(&self, shard: &str, sequence: u64, revision: u64) -> Result<(), ArchiveError> {
        self.singles.insert(key(shard, sequence), &revision.to_be_bytes())?;
        Ok(())
    }

    /// Adds an entry in memory, where `find` sees it at once. Returns true if it is the shard's first pending entry.
    pub(super) fn note(&self, shard: &str, sequence: u64, revision: u64) -> bool {
        let mut noted = self.noted.lock();
        if let Some(others) = noted.get_mut(shard) {
            others.insert(sequence, revision);
            return false;
        }
        noted.insert(shard.to_owned(), RevisionsBySequence::from([(sequence, revision)]));
        true
    }

    /// Writes a shard's pending entries to its pages. Returns the size of those pages in bytes.
    pub(super) fn write_down(&self, shard: &str) -> Result<usize, ArchiveError> {
        let noted: Vec<(u64, u64)> = match self.noted.lock().get(shard) {
            Some(noted) => noted.iter().map(|(sequence, at)| (*sequence, *at)).collect(),
            None => return Ok(0),
        };
        let mut written = 0;
        for together in noted.chunk_by(|one, next| one.0 / PAGE == next.0 / PAGE) {
            written += self.write_page(shard, together)?;
        }
        // Remove the entries from memory only after the pages are written, so that a reader always finds each entry
        // in memory or in a page.
        self.noted.lock().remove(shard);
        Ok(written)
    }

    /// Writes `(sequence, revision)` pairs that all belong to one page. Returns the page's size in bytes.
    pub(super) fn write_page(&self, shard: &str, records: &[(u64, u64)]) -> Result<usize, ArchiveError> {
        let Some((first, _)) = records.first() else {
            return Ok(0);
        };
        let key = key(shard, first / PAGE);
        let mut page = self.pages.get(&key)?.map_or_else(Vec::new, |page| page.to_vec());
        for (sequence, revision) in records {
            set(&mut page, *sequence, *revision);
        }
        self.pages.insert(key, &page[..])?;
        Ok(page.len())
    }

    /// Returns the revision that holds a record.
    pub(super) fn find(&self, shard: &str, sequence: u64) -> Result<Option<u64>, ArchiveError> {
        let noted = self.noted.lock();
        if let Some(revision) = noted.get(shard).and_then(|noted| noted.get(&sequence)) {
            return Ok(Some(*revision));
        }
        drop(noted);
        let page = self.pages.get(key(shard, sequence / PAGE))?;
        if let Some(revision) = page.and_then(|page| get(&page, sequence)) {
            return Ok(Some(revision));
        }
        let single = self.singles.get(key(shard, sequence))?;
        Ok(single.and_then(|revision| get(&revision, 0)))
    }

    /// Simulates silent data loss in sled by deleting a record's entry. If the entry is in a page, deletes the page.
    #[cfg(test)]
    pub(super) fn lose(&self, shard: &str, sequence: u64) {
        let single = self.singles.remove(key(shard, sequence)).unwrap();
        let lost = single.or_else(|| self.pages.remove(key(shard, sequence / PAGE)).unwrap());
        assert!(lost.is_some());
    }

    /// The earliest revision whose entry has not been written to a page yet.
    #[cfg(test)]
    pub(super) fn first_noted(&self) -> Option<u64> {
        self.noted.lock().values().flat_map(RevisionsBySequence::values).min().copied()
    }

    /// The number of unpaged entries and the number of pages in sled.
    #[cfg(test)]
    pub(super) fn entries(&self) -> (usize, usize) {
        (self.singles.len(), self.pages.len())
    }
}

fn key(shard: &str, number: u64) -> Vec<u8> {
    [shard.as_bytes(), &[0], &number.to_be_bytes()].concat()
}

fn offset(sequence: u64) -> usize {
    (sequence % PAGE) as usize * REVISION_BYTES
}

/// Reads one slot of a page. A page ends after its last used slot, and an unused slot holds 0.
fn get(page: &[u8], sequence: u64) -> Option<u64> {
    let bytes = page.get(offset(sequence)..)?.first_chunk()?;
    Some(u64::from_be_bytes(*bytes)).filter(|revision| *revision > 0)
}

fn set(page: &mut Vec<u8>, sequence: u64, revision: u64) {
    let (begin, end) = (offset(sequence), offset(sequence) + REVISION_BYTES);
    page.resize(page.len().max(end), 0);
    page[begin..end].copy_from_slice(&revision.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_holds_eight_byte_revisions_and_zeroes_in_unused_slots() {
        let mut page = Vec::new();
        set(&mut page, PAGE + 2, 0x0102);
        set(&mut page, PAGE, 7);
        assert_eq!(hex::encode(&page), "000000000000000700000000000000000000000000000102");
        let found = [0, 1, 2, 3].map(|at| get(&page, PAGE + at));
        assert_eq!(found, [Some(7), None, Some(0x0102), None]);
        assert_eq!(get(&page[..23], PAGE + 2), None);
        assert_eq!(key("t", 1), b"t\0\0\0\0\0\0\0\0\x01");
    }

    #[test]
    fn pending_paged_and_unpaged_entries_are_found_regardless_of_insertion_order() {
        let db = sled::Config::new().temporary(true).open().unwrap();
        let index = AuditIndex::open(&db).unwrap();
        let found = |shard| (1..=200).map(|at| index.find(shard, at).unwrap()).collect::<Vec<_>>();
        let expected: Vec<_> = (1..=200).map(|at| (at <= 150).then_some(1_000 + at)).collect();
        (1..10).for_each(|at| index.write_single("a", at, 1_000 + at).unwrap());
        // The newest entries arrive first, as on a node that started from a snapshot.
        let firsts = (100..=150).filter(|at| index.note("a", *at, 1_000 + at));
        assert_eq!(firsts.count(), 1);
        index.write_down("a").unwrap();
        let firsts = (10..100).filter(|at| index.note("a", *at, 1_000 + at));
        assert_eq!(firsts.count(), 1);
        assert_eq!((found("a"), index.entries()), (expected.clone(), (9, 2)));
        index.write_down("a").unwrap();
        assert_eq!((found("a"), index.entries()), (expected, (9, 3)));
        assert!(index.noted.lock().is_empty());
        assert_eq!(found("b"), [None; 200]);
    }
}
