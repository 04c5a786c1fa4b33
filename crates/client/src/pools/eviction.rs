//! Makes room for a new pool by closing other pools. Each pool reserves a share of the process's connection budget.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{StreamExt, future::OptionFuture, stream::FuturesUnordered};
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::budget::{Account, Share};
use super::lru::{EvictionFilter, LENT};
use super::{OpenPool, Pools, shut};
use crate::{Error, error::status::unanswered};

/// The reason why a pool is not open yet. One caller opens the pool, and other callers that want the same pool wait
/// for that caller. If a waiting caller times out, this reason determines its error.
#[derive(Clone, Copy, Default)]
pub(super) enum WaitReason {
    #[default]
    Credential,
    Capacity,
}

/// The source of a new pool's share of the connection budget.
enum ShareSource {
    Free(Share),
    /// The share becomes available once this pool is closed.
    Of(OpenPool),
}

impl Pools {
    /// Reserves connections for one pool, closing other pools if necessary. If the connections are not available at
    /// once, runs the `waits` callback first.
    pub(super) async fn share(&self, waits: impl FnOnce()) -> Result<Share, Error> {
        if let Ok(share) = self.budget.take(&self.account, &mut Vec::new()) {
            return Ok(share);
        }
        waits();
        self.account.tally.record_capacity_wait();
        let made = timeout(self.limits.patience, self.free_capacity()).await;
        made.map_err(|_| self.waited_in_vain(WaitReason::Capacity))
    }

    pub(super) fn waited_in_vain(&self, lack: WaitReason) -> Error {
        match lack {
            WaitReason::Credential => unanswered(),
            WaitReason::Capacity => Error::Exhausted { connections_max: self.limits.connections_max },
        }
    }

    /// How long to wait for an idle pool before evicting a busy pool.
    ///
    /// The time spent waiting for `eviction_lock` counts towards this limit. Otherwise, when all pools stay busy, each
    /// caller in turn would hold the lock for the full duration, and the callers at the end of the queue would time
    /// out.
    pub(super) fn idle_wait(&self) -> Duration {
        self.limits.patience / 10
    }

    /// Evicts pools and transfers their shares directly to the caller. If the shares went back to the budget first, a
    /// later caller could take them.
    async fn free_capacity(&self) -> Share {
        let idle_wait = self.idle_wait();
        let until = Instant::now() + idle_wait;
        let mut shutting = FuturesUnordered::<JoinHandle<Option<Share>>>::new();
        // The pools of another `Fleet` in this process may have smaller shares, so several evictions may be needed to
        // free enough connections.
        let mut closed = Vec::new();
        loop {
            let is_first = shutting.is_empty();
            let next = async {
                if !is_first {
                    sleep(idle_wait).await;
                }
                // The first evicted pool may be slow to close. Meanwhile evict further pools, but only idle ones.
                self.find_capacity(is_first.then_some(until), &mut closed).await
            };
            tokio::select! {
                biased;
                Some(shut) = shutting.next() => {
                    closed.extend(shut.ok().flatten());
                    if let Ok(share) = self.budget.take(&self.account, &mut closed) {
                        return share;
                    }
                }
                source = next => match source {
                    ShareSource::Free(share) => return share,
                    // Close the pool in its own task. Otherwise, cancelling the caller would release the share while
                    // the pool still has connections.
                    ShareSource::Of(pool) => shutting.push(pool.runtime.clone().spawn(shut(pool))),
                },
            }
        }
    }

    /// Returns either a free share, or an idle pool that the caller must close. If neither is available by the
    /// deadline `until`, returns the least recently used pool, even if that pool is busy.
    ///
    /// Callers with a deadline take `eviction_lock`, so only one of them searches at a time. Callers without a
    /// deadline may wait indefinitely for an idle pool, so they do not take the lock.
    async fn find_capacity(&self, until: Option<Instant>, closed: &mut Vec<Share>) -> ShareSource {
        // A caller that already has shares in `closed` skips the lock. The task that holds the lock may be waiting
        // for those shares, and the two would deadlock.
        let is_in_line = until.is_some() && closed.is_empty();
        let _lock = OptionFuture::from(is_in_line.then(|| self.eviction_lock.lock())).await;
        loop {
            let among = match self.budget.take(&self.account, closed) {
                Ok(share) => return ShareSource::Free(share),
                Err(among) => among,
            };
            let now = Instant::now();
            let is_late = until.is_some_and(|until| now >= until);
            let idle = evict(&among, EvictionFilter::IdleAt(now));
            if let Some(pool) = idle.or_else(|| is_late.then(|| evict(&among, EvictionFilter::Any))?) {
                return ShareSource::Of(pool);
            }
            if is_late {
                // No pool is left to evict, so other waiting callers hold the rest of the budget. Release the shares
                // in `closed` to avoid a deadlock.
                closed.clear();
            }
            drop(among);
            sleep(LENT / 4).await;
        }
    }
}

/// Chooses the next pool to evict among the pools of all the given accounts, and removes it from its cache.
fn evict(among: &[Arc<Account>], which: EvictionFilter) -> Option<OpenPool> {
    let account = match among {
        [only] => only,
        _ => {
            let each = among.iter();
            let each =
                each.filter_map(|account| Some((account.pool_cache.lock().eviction_order(which)?, account)));
            each.min_by_key(|(order, _)| *order)?.1
        }
    };
    let retired = account.pool_cache.lock().evict(which)?;
    account.tally.evicts();
    Some(retired.pool)
}
