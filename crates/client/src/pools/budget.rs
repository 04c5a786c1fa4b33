//! Limits the total number of connections across all `Fleet` instances in a process.
//!
//! Each `Fleet` stays within its own limit. In addition, the process's total stays within the largest of those limits.
//! A `Fleet` is not counted until it has requested a pool.

use std::sync::{
    Arc, LazyLock, Weak,
    atomic::{AtomicU32, Ordering},
};

use parking_lot::Mutex;

use super::OpenPool;
use super::counters::PoolCounters;
use super::lru::PoolCache;

static OF_PROCESS: LazyLock<Arc<Budget>> = LazyLock::new(Arc::default);

/// The number of reserved connections, and the `Fleet` instances that share them.
#[derive(Default)]
pub(crate) struct Budget {
    taken: Arc<AtomicU32>,
    /// [`Budget::take`] holds this lock while it reserves a [`Share`]. Releasing a share needs no lock.
    accounts: Mutex<Vec<Weak<Account>>>,
}

/// The pools of one `Fleet`. Another `Fleet` in the process may evict these pools to free connections.
pub(super) struct Account {
    pub(super) pool_cache: Mutex<PoolCache<OpenPool>>,
    pub(super) tally: Arc<PoolCounters>,
    connections_max: u32,
    /// The number of connections that each pool reserves.
    pub(super) share_size: u32,
    taken: Arc<AtomicU32>,
}

/// The connections reserved for one pool. Dropping it releases them.
pub(super) struct Share {
    size: u32,
    /// The two counters of reserved connections that include this share: one for the `Fleet`, one for the process.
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

    /// Whether one more pool fits within `max` connections. The shares in `closed` count as already released.
    fn fits(&self, taken: &Arc<AtomicU32>, max: u32, closed: &[Share]) -> bool {
        let is_counted = |share: &&Share| share.counted_in.iter().any(|one| Arc::ptr_eq(one, taken));
        let back: u32 = closed.iter().filter(is_counted).map(|share| share.size).sum();
        self.share_size <= max.saturating_sub(taken.load(Ordering::Acquire) - back)
    }
}

impl Budget {
    /// The budget that all `Fleet` instances in this process share.
    pub(crate) fn of_process() -> Arc<Budget> {
        OF_PROCESS.clone()
    }

    /// Reserves a share for one more pool. `closed` holds the shares of pools that the caller has evicted. Those
    /// shares are released in the same step.
    ///
    /// If the new share does not fit, `closed` is left unchanged. The error then lists the accounts whose pools the
    /// caller can evict to free capacity.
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
