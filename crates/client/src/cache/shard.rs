//! One part of all claims, behind a lock that readers do not share.
//!
//! Taking a lock writes to it, also to read. Of one that all cores take, the line of the processor's cache is mostly at
//! another core, and fetching it costs as much as all the rest of a look. So each thread has its own, and a writer takes all.

use std::sync::PoisonError;

use crossbeam_utils::sync::{ShardedLock, ShardedLockReadGuard, ShardedLockWriteGuard};
use hashbrown::HashTable;

use super::Entry;

/// Each write is one call of the table's, which is whole after a panic, too.
#[derive(Default)]
pub(super) struct Shard(ShardedLock<HashTable<Entry>>);

impl Shard {
    #[inline]
    pub(super) fn read(&self) -> ShardedLockReadGuard<'_, HashTable<Entry>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn write(&self) -> ShardedLockWriteGuard<'_, HashTable<Entry>> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}
