//! Writes changes to the archive's `Store`. The blocks are written first, then the indexes. The coverage, which
//! records the revisions that are present, is written last.

use std::sync::atomic::Ordering;
use std::time::Instant;

use reeve_domain::OperationId;
use reeve_domain::audit::Record;
use reeve_domain::cluster::version;

use super::Store;
use crate::archive::backlog::{Backlog, PendingWrite};
use crate::archive::block::{self, Block};
use crate::archive::block_file::Extent;
use crate::archive::coverage::{Coverage, PAGES};
use crate::archive::{ArchiveError, Change, watermark};
use reeve_consensus::mutant::Mutant;

/// Roughly how many bytes sled writes for one index entry.
const INDEXED_BYTES: usize = 128;

impl Store {
    /// Writes changes in the format that the cluster version `version` allows. Skips changes that are already present.
    pub fn write(&self, changes: &[Change], version: u32, now: Instant) -> Result<(), ArchiveError> {
        self.unless_failed(|| self.append(changes, version, now))
    }

    fn append(&self, changes: &[Change], version: u32, now: Instant) -> Result<(), ArchiveError> {
        self.reserve_space()?;
        let is_apart = version >= version::BLOCK_FILE || !self.block_file.is_empty();
        if is_apart {
            self.make_ready_to_append()?;
        }
        self.write_down(|backlog| backlog.is_due(now))?;
        let mut known = self.known.lock().clone();
        if version >= version::INDEX_PAGES {
            known.layout = PAGES;
        }
        let is_fresh = |change: &&Change| known.take(change.revision.0);
        let fresh: Vec<&Change> = changes.iter().filter(is_fresh).collect();
        if fresh.is_empty() {
            return Ok(());
        }
        // Write the entries one by one, because a sled batch would write half a megabyte each time. Without a batch,
        // a power cut may keep only the first few entries. The coverage is therefore written last, so that it never
        // includes a revision whose entries were lost.
        let blocks = block::pack(fresh.iter().copied())?;
        let mut written = 0;
        for (block, value) in blocks.iter().zip(self.values(&blocks, is_apart)?) {
            // Remove older blocks that start within the new block's revisions. Otherwise a lookup would find an older
            // block instead of the new block.
            for inside in
                self.keys_within(block.first + 1, block.last.min(self.end.load(Ordering::Relaxed)))?
            {
                self.blocks.remove(inside)?;
            }
            self.end.fetch_max(block.first, Ordering::Relaxed);
            written += INDEXED_BYTES + value.len();
            self.blocks.insert(block.first.to_be_bytes(), value)?;
        }
        for change in &fresh {
            for operation in &change.retired {
                written += INDEXED_BYTES;
                self.operations.insert(operation.id.as_str(), &change.revision.0.to_be_bytes())?;
            }
        }
        self.wrote(written)?;
        self.index(&fresh, known, now)
    }

    /// Indexes the audit records of these changes, and makes `known` the coverage that readers use.
    fn index(&self, changes: &[&Change], known: Coverage, now: Instant) -> Result<(), ArchiveError> {
        let records =
            changes.iter().filter_map(|change| Some((change.record.as_deref()?, change.revision.0)));
        if known.layout < PAGES {
            for (record, at) in records {
                self.audit.write_single(&record.shard, record.sequence, at)?;
            }
            self.wrote(changes.len() * INDEXED_BYTES)?;
            return self.know(known);
        }
        let firsts = records.filter(|(record, at)| self.audit.note(&record.shard, record.sequence, *at));
        self.defer(PendingWrite {
            at: now,
            records: changes.len(),
            shards: firsts.map(|(record, _)| record.shard.clone()).collect(),
            known,
        });
        Ok(())
    }

    /// Completes the pending writes in the backlog, oldest first, while `is_wanted` returns true. For each write,
    /// stores its index pages and then its coverage.
    pub fn write_down(&self, is_wanted: impl Fn(&Backlog) -> bool) -> Result<(), ArchiveError> {
        let mut backlog = self.backlog.lock();
        while let Some(owed) = backlog.oldest().filter(|_| is_wanted(&backlog)) {
            self.reserve_space()?;
            if Mutant::KnownBeforePages.is_injected() {
                self.keep(&owed.known)?;
            }
            let mut written = INDEXED_BYTES;
            for shard in &owed.shards {
                written += INDEXED_BYTES + self.audit.write_down(shard)?;
            }
            self.keep(&owed.known)?;
            backlog.pop();
            self.wrote(written)?;
        }
        Ok(())
    }

    /// Prepares the block file, and fails if the disk is full.
    ///
    /// Call this before packing changes into blocks. While the disk is full, each new change causes a retry of all
    /// unwritten changes. Failing early avoids packing those changes again for every retry.
    fn make_ready_to_append(&self) -> Result<(), ArchiveError> {
        let disk = ArchiveError::disk;
        self.block_file.reserve_space().map_err(disk("preallocating space for blocks"))?;
        if self.block_file.is_empty() {
            watermark::shut_out_earlier_programs(&self.dir)
                .map_err(disk("advancing the durable watermark"))?;
        }
        Ok(())
    }

    /// The value to store in the tree for each block: the encrypted block, or its extent in the block file.
    fn values(&self, blocks: &[Block], is_apart: bool) -> Result<Vec<Vec<u8>>, ArchiveError> {
        let seal = |block: &Block| self.seal("blocks", &block.first.to_be_bytes(), &block.bytes);
        let sealed: Vec<_> = blocks.iter().map(seal).collect::<Result<_, _>>()?;
        if sealed.is_empty() || !is_apart {
            return Ok(sealed);
        }
        let extents = self.block_file.append(&sealed);
        let extents = extents.map_err(ArchiveError::disk("appending to the block file"))?;
        Ok(extents.into_iter().map(Extent::to_bytes).collect())
    }

    /// Removes a stale block.
    pub fn forget_block(&self, key: &[u8]) -> Result<(), ArchiveError> {
        self.blocks.remove(key)?;
        Ok(())
    }

    /// Makes sure that the index maps a record to its revision. Returns true if the entry had to be repaired.
    pub fn index_audit(&self, record: &Record, revision: u64) -> Result<bool, ArchiveError> {
        let (shard, sequence) = (record.shard.as_str(), record.sequence);
        if self.audit.find(shard, sequence)? == Some(revision) {
            return Ok(false);
        }
        if self.known.lock().layout < PAGES {
            self.audit.write_single(shard, sequence, revision)?;
        } else {
            self.audit.write_page(shard, &[(sequence, revision)])?;
        }
        Ok(true)
    }

    /// Like `index_audit`, for an operation.
    pub fn index_operation(&self, id: &OperationId, revision: u64) -> Result<bool, ArchiveError> {
        let at = revision.to_be_bytes();
        if self.operations.get(id.as_str())?.is_some_and(|there| *there == at) {
            return Ok(false);
        }
        self.operations.insert(id.as_str(), &at)?;
        Ok(true)
    }

    /// Extends the coverage to `revision`, and records any absent revisions as gaps. The revisions in `revision_bumps`
    /// are not gaps, because a restore skipped them and they never existed.
    pub fn reach(&self, revision: u64, revision_bumps: &[(u64, u64)]) -> Result<(), ArchiveError> {
        let mut known = self.known.lock().clone();
        let before = known.revision_bumps.clone();
        for (from, to) in revision_bumps {
            known.revision_bumps.add(*from, *to);
        }
        if revision <= known.last && known.revision_bumps == before {
            return Ok(());
        }
        known.exclude_revision_bumps();
        if revision > known.last {
            known.miss(known.last + 1, revision);
            known.last = revision;
        }
        self.know(known)
    }

    /// Marks damaged or lost ranges as gaps, so that they are fetched again and overwritten.
    pub fn miss(&self, ranges: &[(u64, u64)]) -> Result<(), ArchiveError> {
        if ranges.is_empty() {
            return Ok(());
        }
        let mut known = self.known.lock().clone();
        for (from, to) in ranges {
            known.miss(*from, *to);
        }
        self.know(known)
    }

    /// Replaces the coverage and stores it. If storing fails, the coverage stays in the backlog and is stored later.
    pub(super) fn know(&self, known: Coverage) -> Result<(), ArchiveError> {
        self.defer(PendingWrite { at: Instant::now(), records: 0, shards: Vec::new(), known });
        self.write_down(|_| true)
    }

    fn defer(&self, owed: PendingWrite) {
        *self.known.lock() = owed.known.clone();
        self.backlog.lock().push(owed);
    }

    fn keep(&self, known: &Coverage) -> Result<(), ArchiveError> {
        let plain =
            rmp_serde::to_vec_named(&known.to_meta()).map_err(|e| ArchiveError::Seal(e.to_string()))?;
        self.meta.insert(b"known", self.seal("meta", b"known", &plain)?)?;
        Ok(())
    }
}
