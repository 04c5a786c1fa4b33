//! Reads from the archive's `Store`. A read returns only the revisions that `Coverage` marks as present, and verifies
//! that each value matches its key.

use reeve_domain::{Operation, OperationId, Revision, audit::Record};
use sled::IVec;

use super::{Store, revision};
use crate::archive::block_file::Extent;
use crate::archive::{ArchiveError, Change, block};

impl Store {
    /// Reads an audit shard's records, starting at sequence `from`. Stops at the first missing record.
    pub fn records(&self, shard: &str, from: u64, limit: usize) -> Result<Vec<Record>, ArchiveError> {
        let (mut found, mut blocks): (Vec<Record>, _) = (Vec::new(), BlockReader::new(self));
        for expected in (from..=u64::MAX).take(limit) {
            let Some(at) = self.audit.find(shard, expected)?.filter(|at| self.has(*at)) else {
                break;
            };
            let damaged = || ArchiveError::damaged(format!("record {expected} of shard {shard}"));
            let record = blocks
                .change(at)?
                .and_then(|change| change.record.as_deref().cloned())
                .ok_or_else(damaged)?;
            let in_place = record.shard == shard && record.sequence == expected;
            let linked = found.last().is_none_or(|before| before.chain == record.previous);
            if !in_place || !linked {
                return Err(damaged());
            }
            found.push(record);
        }
        Ok(found)
    }

    pub fn operation(&self, id: &OperationId) -> Result<Option<Operation>, ArchiveError> {
        let Some(at) = self.operations.get(id.as_str().as_bytes())? else {
            return Ok(None);
        };
        let damaged = || ArchiveError::damaged(format!("operation {id}"));
        let at = revision(&at).ok_or_else(damaged)?;
        if !self.has(at) {
            return Ok(None);
        }
        let change = self.change(at)?.ok_or_else(damaged)?;
        let retired = change.retired.into_iter().find(|operation| operation.id == *id);
        retired.map(Some).ok_or_else(damaged)
    }

    /// Reads the changes, starting at revision `from`. Stops at the first missing revision.
    pub fn changes(&self, from: Revision, limit: usize) -> Result<Vec<Change>, ArchiveError> {
        let known = self.known.lock().clone();
        let (mut found, mut blocks) = (Vec::new(), BlockReader::new(self));
        let mut revision = known.real(from.0);
        while found.len() < limit && !known.gaps.holds(revision) {
            let Some(change) = blocks.change(revision)? else {
                break;
            };
            found.push(change.clone());
            revision = known.real(revision + 1);
        }
        Ok(found)
    }

    pub(super) fn change(&self, revision: u64) -> Result<Option<Change>, ArchiveError> {
        Ok(BlockReader::new(self).change(revision)?.cloned())
    }

    /// Finds the last block that starts at or before `revision`. Returns the block's first revision, changes and
    /// stored size.
    pub fn block(&self, revision: u64) -> Result<Option<(u64, Vec<Change>, u64)>, ArchiveError> {
        let Some(nearest) = self.blocks.range(..=revision.to_be_bytes()).next_back() else {
            return Ok(None);
        };
        let (key, value) = nearest?;
        let extent = Extent::from_bytes(&value);
        let damaged = || ArchiveError::Damaged {
            what: format!("blocks {}", hex::encode(&key)),
            offset: extent.map(|extent| extent.offset),
        };
        let first = self::revision(&key).ok_or_else(damaged)?;
        let sealed = match extent {
            Some(extent) => self.block_file.read(extent),
            None => Ok(Some(value.to_vec())),
        };
        let sealed = sealed.map_err(ArchiveError::disk("reading the block file"))?;
        let sealed = sealed.ok_or_else(damaged)?;
        let bytes = self.unseal("blocks", &key, &sealed).map_err(|_| damaged())?;
        let changes = block::unpack(first, &bytes).ok_or_else(damaged)?;
        Ok(Some((first, changes, sealed.len() as u64)))
    }

    /// Returns the end of a missing range that starts at `from`. The range ends just before the next block, or at the
    /// archive's last revision.
    pub fn end_of_hole(&self, from: u64) -> Result<u64, ArchiveError> {
        let behind = self.blocks.range((from + 1).to_be_bytes()..).next();
        let next = behind.transpose()?.and_then(|(key, _)| revision(&key));
        let last = self.last();
        Ok(next.map_or(last, |next| last.min(next - 1)))
    }

    pub fn keys_within(&self, from: u64, to: u64) -> Result<Vec<IVec>, ArchiveError> {
        if from > to {
            return Ok(Vec::new());
        }
        let within = self.blocks.range(from.to_be_bytes()..=to.to_be_bytes());
        Ok(within.keys().collect::<Result<_, _>>()?)
    }

    /// Whether a revision is marked as present. After a crash, the indexes may point to revisions that are missing.
    fn has(&self, revision: u64) -> bool {
        let known = self.known.lock();
        revision <= known.last && !known.gaps.holds(revision)
    }
}

/// Reads changes in sequence, and decrypts each block only once.
struct BlockReader<'a> {
    store: &'a Store,
    open: Option<(u64, Vec<Change>)>,
}

impl<'a> BlockReader<'a> {
    fn new(store: &'a Store) -> BlockReader<'a> {
        BlockReader { store, open: None }
    }

    fn change(&mut self, revision: u64) -> Result<Option<&Change>, ArchiveError> {
        if self.index(revision).is_none() {
            let block = self.store.block(revision)?;
            self.open = block.map(|(first, changes, _)| (first, changes));
        }
        let at = self.index(revision);
        Ok(at.and_then(|at| self.open.as_ref()?.1.get(at)))
    }

    /// The position of a revision in the current block.
    fn index(&self, revision: u64) -> Option<usize> {
        let (first, changes) = self.open.as_ref()?;
        let at = usize::try_from(revision.checked_sub(*first)?).ok()?;
        (at < changes.len()).then_some(at)
    }
}
