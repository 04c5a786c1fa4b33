//! One shard of the cache. Its lock lets readers on different threads proceed without contention.
//!
//! Even a reader writes to a lock's memory when it takes the lock. If all cores shared one lock, its cache line would
//! bounce between the cores, which costs as much as the rest of a lookup. So each thread has its own lock, and a
//! writer takes all of the locks.

use std::sync::PoisonError;

use crossbeam_utils::sync::{ShardedLock, ShardedLockReadGuard, ShardedLockWriteGuard};
use hashbrown::HashTable;

use super::Entry;

/// The number of shards. It is high enough that resizing a shard blocks few readers, and low enough that a thread's
/// locks stay in the CPU cache.
pub(super) const SHARDS: usize = 32;

/// Returns the index of the shard for a hash.
///
/// The shards deliberately differ in size: the last is twice as large as the first. Hash tables of equal size would
/// all double their capacity at the same time. They would then all be half empty, which wastes memory.
#[inline]
pub(super) fn part_of(hash: u64) -> usize {
    const ONE: u64 = 1 << 16;
    // Use the middle bits of the hash, because the hash table itself uses the lowest and the highest bits.
    let x = (hash >> 32) % ONE;
    // The curve x (4 - x) / 3 maps [0, 1] to [0, 1]. It is half as steep at 1 as at 0, so the last shard gets twice
    // as many hashes as the first.
    (x * (4 * ONE - x) * SHARDS as u64 / (3 * ONE * ONE)) as usize
}

/// Lock poisoning is ignored: each write is a single table operation, which leaves the table valid after a panic.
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
    fn last_shard_gets_about_twice_as_many_hashes_as_the_first() {
        let mut shares = [0; SHARDS];
        (0..1 << 16).for_each(|x| shares[part_of(x << 32 | u64::MAX << 48)] += 1);
        assert!(shares.is_sorted());
        assert!((190..=200).contains(&(100 * shares[SHARDS - 1] / shares[0])));
    }
}
