//! One shard of the cache, behind a lock that readers on different threads do not contend for.
//!
//! Taking a lock writes to it, also to read. Of one that all cores take, the line of the processor's cache is mostly at
//! another core, and fetching it costs as much as all the rest of a look. So each thread has its own, and a writer takes all.

use std::sync::PoisonError;

use crossbeam_utils::sync::{ShardedLock, ShardedLockReadGuard, ShardedLockWriteGuard};
use hashbrown::HashTable;

use super::Entry;

/// So many that a table which grows keeps few readers waiting, and so few that a thread's locks stay in its core's cache.
pub(super) const SHARDS: usize = 32;

/// Which part a hash belongs to. The last gets twice the share of the first: tables that doubled all at once would be half
/// empty all at once.
#[inline]
pub(super) fn part_of(hash: u64) -> usize {
    const ONE: u64 = 1 << 16;
    // A table goes by the bits at both ends.
    let x = (hash >> 32) % ONE;
    // x (4 - x) / 3 goes from 0 to 1, and is half as steep in the end.
    (x * (4 * ONE - x) * SHARDS as u64 / (3 * ONE * ONE)) as usize
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_gets_a_share_and_the_last_about_twice_that_of_the_first() {
        let mut shares = [0; SHARDS];
        (0..1 << 16).for_each(|x| shares[part_of(x << 32 | u64::MAX << 48)] += 1);
        assert!(shares.is_sorted());
        assert!((190..=200).contains(&(100 * shares[SHARDS - 1] / shares[0])));
    }
}
