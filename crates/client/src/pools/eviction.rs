//! Frees connection budget for a new pool by closing other pools.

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

/// What keeps a pool from being opened, as told to those who stand behind another's try.
#[derive(Clone, Copy, Default)]
pub(super) enum WaitReason {
    #[default]
    Credential,
    Room,
}

/// Where a share comes from.
enum ShareSource {
    Free(Share),
    /// When this one is closed.
    Of(OpenPool),
}

impl Pools {
    /// Takes a pool's worth of the budget, closing other pools until it is there; `waits` is called when it is not at once.
    pub(super) async fn share(&self, waits: impl FnOnce()) -> Result<Share, Error> {
        if let Ok(share) = self.budget.take(&self.account, &mut Vec::new()) {
            return Ok(share);
        }
        waits();
        self.account.tally.record_capacity_wait();
        let made = timeout(self.limits.patience, self.free_capacity()).await;
        made.map_err(|_| self.waited_in_vain(WaitReason::Room))
    }

    pub(super) fn waited_in_vain(&self, lack: WaitReason) -> Error {
        match lack {
            WaitReason::Credential => unanswered(),
            WaitReason::Room => Error::Exhausted { connections_max: self.limits.connections_max },
        }
    }

    /// How long an idle pool is waited for, however many wait before: where nothing is ever idle, that alone must not use
    /// up their patience.
    pub(super) fn a_while(&self) -> Duration {
        self.limits.patience / 10
    }

    /// The share of a pool goes to who had it closed: in the budget, whoever comes last would find it first.
    async fn free_capacity(&self) -> Share {
        let a_while = self.a_while();
        let until = Instant::now() + a_while;
        let mut shutting = FuturesUnordered::<JoinHandle<Option<Share>>>::new();
        // Of another fleet's pools it may take several.
        let mut closed = Vec::new();
        loop {
            let is_first = shutting.is_empty();
            let next = async {
                if !is_first {
                    sleep(a_while).await;
                }
                // While a session of the first is in use for long, others may become idle; no second goes that is not.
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
                    // On its own: what a caller gives up must not let go of what is in use.
                    ShareSource::Of(pool) => shutting.push(pool.runtime.clone().spawn(shut(pool))),
                },
            }
        }
    }

    /// Room that is free by now, or that of a pool which nobody needs; when there is none until then, that of the one
    /// that was lent longest ago. One caller at a time looks for it; who waits for an idle one without an end keeps nobody
    /// waiting.
    async fn find_capacity(&self, until: Option<Instant>, closed: &mut Vec<Share>) -> ShareSource {
        // Who has a part already stands in no line: whoever is at its head may lack just that.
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
                // The rest is with others who wait as well.
                closed.clear();
            }
            drop(among);
            sleep(LENT / 4).await;
        }
    }
}

/// Takes the pool whose turn it is off its shelf, whichever fleet's that is.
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
