//! Room in the budget for another pool.

use std::time::Instant;

use futures::{StreamExt, future::OptionFuture, stream::FuturesUnordered};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{sleep, timeout},
};

use super::{Open, Pools, shelf::LENT, shut};
use crate::{Error, answer::unanswered};

/// What keeps a pool from being opened, as told to those who stand behind another's try.
#[derive(Clone, Copy, Default)]
pub(super) enum Lack {
    #[default]
    Credential,
    Room,
}

impl Pools {
    /// Takes a pool's worth of the budget, closing other pools until it is there; `waits` is called when it is not at once.
    pub(super) async fn share(&self, waits: impl FnOnce()) -> Result<OwnedSemaphorePermit, Error> {
        if let Some(share) = self.free_share() {
            return Ok(share);
        }
        waits();
        self.tally.waits_for_room();
        let made = timeout(self.limits.patience, self.make_room()).await;
        made.map_err(|_| self.waited_in_vain(Lack::Room))
    }

    pub(super) fn waited_in_vain(&self, lack: Lack) -> Error {
        match lack {
            Lack::Credential => unanswered(),
            Lack::Room => Error::Exhausted {
                connections_max: self.limits.connections_max,
            },
        }
    }

    fn free_share(&self) -> Option<OwnedSemaphorePermit> {
        self.budget.clone().try_acquire_many_owned(self.share_size()).ok()
    }

    /// The share of a pool goes to who had it closed: in the budget, whoever comes last would find it first.
    async fn make_room(&self) -> OwnedSemaphorePermit {
        // However many wait before this one: where nothing is ever idle, that alone must not use up their patience.
        let a_while = self.limits.patience / 10;
        let until = Instant::now() + a_while;
        let mut shutting = FuturesUnordered::new();
        loop {
            if let Some(share) = self.free_share() {
                return share;
            }
            let is_first = shutting.is_empty();
            let next = async {
                if !is_first {
                    sleep(a_while).await;
                }
                // While a session of the first is in use for long, others may become idle; no second goes that is not.
                self.dispensable(is_first.then_some(until)).await
            };
            tokio::select! {
                biased;
                Some(closed) = shutting.next() => if let Ok(Some(share)) = closed {
                    return share;
                },
                // On its own: what a caller gives up must not let go of what is in use.
                going = next => shutting.extend(going.map(|pool| tokio::spawn(shut(pool)))),
            }
        }
    }

    /// The pool that makes room for another: one that nobody needs; when there is none until then, the one that was lent
    /// longest ago. None when there is room by now. One caller at a time looks for it; who waits for an idle one without
    /// an end keeps nobody waiting.
    async fn dispensable(&self, until: Option<Instant>) -> Option<Open> {
        let _turn = OptionFuture::from(until.map(|_| self.making_room.lock())).await;
        loop {
            if self.budget.available_permits() >= self.share_size() as usize {
                return None;
            }
            let going = {
                let (mut shelf, now) = (self.shelf.lock(), Instant::now());
                let idle = shelf.take_idle(now);
                idle.or_else(|| (now >= until?).then(|| shelf.take_oldest())?)
            };
            if let Some(retired) = going {
                self.tally.evicts();
                return Some(retired.pool);
            }
            sleep(LENT / 4).await;
        }
    }
}
