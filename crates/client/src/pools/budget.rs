//! The connections that all fleets of a process may hold together.
//!
//! Each fleet keeps within its own limit, and all together within the largest limit of those that have asked for a pool.

use std::sync::{
    Arc, LazyLock, Weak,
    atomic::{AtomicU32, Ordering},
};

use parking_lot::Mutex;

use super::OpenPool;
use super::counters::PoolCounters;
use super::lru::PoolCache;

static OF_PROCESS: LazyLock<Arc<Budget>> = LazyLock::new(Arc::default);

/// What is taken, and by whom.
#[derive(Default)]
pub(crate) struct Budget {
    taken: Arc<AtomicU32>,
    /// Held while a share is taken; to give one back needs no lock.
    accounts: Mutex<Vec<Weak<Account>>>,
}

/// One fleet's pools, where others find them when they need the room.
pub(super) struct Account {
    pub(super) pool_cache: Mutex<PoolCache<OpenPool>>,
    pub(super) tally: Arc<PoolCounters>,
    connections_max: u32,
    /// Connections of one pool.
    pub(super) share_size: u32,
    taken: Arc<AtomicU32>,
}

/// A pool's part of the budget; it returns when dropped.
pub(super) struct Share {
    size: u32,
    /// Of its fleet, and of the process.
    counted_in: [Arc<AtomicU32>; 2],
}

impl Account {
    pub(super) fn new(limits: &super::Limits) -> Account {
        Account {
            pool_cache: Mutex::new(PoolCache::new(limits.pools_max)),
            tally: Arc::default(),
            connections_max: limits.connections_max,
            share_size: limits.connections_per_pool_max.min(limits.connections_max),
            taken: Arc::default(),
        }
    }

    /// Whether one more pool fits beside what is counted there, once these shares are given back.
    fn fits(&self, taken: &Arc<AtomicU32>, max: u32, closed: &[Share]) -> bool {
        let is_counted = |share: &&Share| share.counted_in.iter().any(|one| Arc::ptr_eq(one, taken));
        let back: u32 = closed.iter().filter(is_counted).map(|share| share.size).sum();
        self.share_size <= max.saturating_sub(taken.load(Ordering::Acquire) - back)
    }
}

impl Budget {
    /// The one that all fleets share.
    pub(crate) fn of_process() -> Arc<Budget> {
        OF_PROCESS.clone()
    }

    /// A share for one more pool, in exchange for those of closed ones: nobody comes in between. Else they are kept,
    /// and it says of whose pools one more must go.
    pub(super) fn take(
        &self,
        own: &Arc<Account>,
        closed: &mut Vec<Share>,
    ) -> Result<Share, Vec<Arc<Account>>> {
        let mut accounts = self.accounts.lock();
        accounts.retain(|account| account.strong_count() > 0);
        if !accounts.iter().any(|account| account.as_ptr() == Arc::as_ptr(own)) {
            accounts.push(Arc::downgrade(own));
        }
        if !own.fits(&own.taken, own.connections_max, closed) {
            return Err(vec![own.clone()]);
        }
        let all: Vec<_> = accounts.iter().filter_map(Weak::upgrade).collect();
        let max = all.iter().map(|account| account.connections_max).max();
        if !own.fits(&self.taken, max.unwrap_or_default(), closed) {
            return Err(all);
        }
        closed.clear();
        let counted_in = [own.taken.clone(), self.taken.clone()];
        for taken in &counted_in {
            taken.fetch_add(own.share_size, Ordering::AcqRel);
        }
        Ok(Share { size: own.share_size, counted_in })
    }

    #[cfg(test)]
    pub(super) fn taken(&self) -> u32 {
        self.taken.load(Ordering::Acquire)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        for taken in &self.counted_in {
            taken.fetch_sub(self.size, Ordering::AcqRel);
        }
    }
}
