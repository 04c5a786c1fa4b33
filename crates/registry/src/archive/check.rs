//! Verifies the archive. Every block must decrypt, every audit record must link to the previous record of its shard,
//! and the indexes of audit records and of operations must be complete.
//!
//! The check is needed because sled can silently drop entries when a bit of its file flips.
//!
//! Lost revisions are recorded as gaps and fetched from a peer. A lost index entry is rebuilt from its block.

use imbl::OrdMap;
use reeve_domain::digest::Hash;

use super::store::Store;
use super::{ArchiveError, Change};

/// How many blocks one step of a check reads. Writes to the archive wait for at most one step.
const BLOCKS_AT_ONCE: usize = 8;

/// The progress of a check. Start with the default cursor, and call `Archive::check` until `is_done` is set.
#[derive(Clone, Debug, Default)]
pub struct CheckCursor {
    next: u64,
    /// The sequence number and chain hash of the last record checked in each audit shard. The check clears the map
    /// when it reaches a gap. The map has an entry for every tenant and is cloned in each step, so cloning must be
    /// cheap.
    chains: OrdMap<String, (u64, Hash)>,
    pub bytes: u64,
    pub is_done: bool,
}

/// The result of one step of a check.
#[derive(Debug, Default)]
pub(super) struct CheckOutcome {
    pub(super) reading: CheckCursor,
    /// Ranges of missing revisions that were not recorded as gaps.
    pub(super) missing: Vec<(u64, u64)>,
    /// The damage that was found. Each item has a description, and an offset if the damage is in the block file.
    pub(super) damages: Vec<(Option<u64>, String)>,
}

impl CheckOutcome {
    fn tell(&mut self, what: String) {
        self.damages.push((None, what));
    }

    fn lost(&mut self, from: u64, to: u64, why: &str, offset: Option<u64>) {
        self.damages.push((offset, format!("revisions {from} to {to}: {why}")));
        self.missing.push((from, to));
        self.reading.chains.clear();
        self.reading.next = to + 1;
    }
}

impl Store {
    /// Checks the next few blocks.
    pub(super) fn check(&self, reading: CheckCursor) -> Result<CheckOutcome, ArchiveError> {
        let mut found = CheckOutcome { reading, ..CheckOutcome::default() };
        for _ in 0..BLOCKS_AT_ONCE {
            let at = self.real(found.reading.next.max(1));
            found.reading.next = at;
            if at > self.last() {
                found.reading.is_done = true;
                break;
            }
            if let Some(end) = self.gap_end(at) {
                found.reading.next = end + 1;
                found.reading.chains.clear();
                continue;
            }
            self.check_block(at, &mut found)?;
        }
        Ok(found)
    }

    fn check_block(&self, at: u64, found: &mut CheckOutcome) -> Result<(), ArchiveError> {
        let read = match self.block(at) {
            Err(ArchiveError::Damaged { what, offset }) => {
                found.lost(at, self.end_of_hole(at)?, &format!("{what} cannot be decrypted"), offset);
                return Ok(());
            }
            read => read?,
        };
        let held = read.filter(|(first, changes, _)| at < first + changes.len() as u64);
        let Some((first, changes, bytes)) = held else {
            found.lost(
                at,
                self.end_of_hole(at)?,
                "they were written, but are missing from the block file",
                None,
            );
            return Ok(());
        };
        found.reading.bytes += bytes;
        let last = first + changes.len() as u64 - 1;
        for inside in self.keys_within(first + 1, last)? {
            // An older block starts inside the current block's range of revisions. The older block was deleted when
            // the current block replaced it, but has reappeared. Delete it again, or lookups would find the older
            // block.
            let location = hex::encode(&inside);
            found.tell(format!("deleted block {location} has reappeared inside block {first}"));
            self.forget_block(&inside)?;
        }
        for change in changes.into_iter().skip((at - first) as usize) {
            self.check_change(&change, found)?;
        }
        found.reading.next = last + 1;
        Ok(())
    }

    fn check_change(&self, change: &Change, found: &mut CheckOutcome) -> Result<(), ArchiveError> {
        let revision = change.revision.0;
        if let Some(record) = &change.record {
            let before = found.reading.chains.get(&record.shard);
            let follows = before
                .is_none_or(|(sequence, chain)| record.sequence == sequence + 1 && record.previous == *chain);
            if !follows {
                let location = format!("record {} of shard {}", record.sequence, record.shard);
                found.tell(format!("{location} does not follow the previous record"));
                found.missing.push((revision, revision));
            }
            let chain = (record.sequence, record.chain);
            found.reading.chains.insert(record.shard.clone(), chain);
            if self.index_audit(record, revision)? {
                let location = format!("record {} of shard {}", record.sequence, record.shard);
                found.tell(format!("the index had lost {location}"));
            }
        }
        for operation in &change.retired {
            if self.index_operation(&operation.id, revision)? {
                found.tell(format!("the index had lost operation {}", operation.id));
            }
        }
        Ok(())
    }
}
