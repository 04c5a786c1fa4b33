//! Room in the budget for another pool.

use std::time::Instant;

use futures::future::OptionFuture;
use tokio::sync::OwnedSemaphorePermit;

use super::{Open, Pools, shelf::LENT, shut};
use crate::{Error, answer::unanswered};

impl Pools {
    /// Takes a pool's worth of the budget, closing other pools until it is there.
    pub(super) async fn share(&self) -> Result<OwnedSemaphorePermit, Error> {
        let wanted = self.share_size();
        if let Ok(share) = self.budget.clone().try_acquire_many_owned(wanted) {
            return Ok(share);
        }
        self.tally.waits_for_room();
        // However many wait before this one: where nothing is ever idle, that alone must not use up their patience.
        let a_while = self.limits.patience / 10;
        let mut until = Some(Instant::now() + a_while);
        let taking = async {
            loop {
                if let Ok(share) = self.budget.clone().try_acquire_many_owned(wanted) {
                    return share;
                }
                if let Some(pool) = self.dispensable(wanted, until).await {
                    // On its own: what a caller gives up must not let go of what is in use.
                    let shutting = tokio::spawn(shut(pool));
                    if tokio::time::timeout(a_while, shutting).await.is_err() {
                        // A session of it is in use for long. Others may be idle by now, and no second one goes that is not.
                        until = None;
                    }
                }
            }
        };
        match tokio::time::timeout(self.limits.patience, taking).await {
            Ok(share) => Ok(share),
            Err(_) => Err(self.exhausted()),
        }
    }

    /// What somebody hears who stood behind another's try at the same pool: that waits for room, or for the registry.
    pub(super) fn waited_in_vain(&self) -> Error {
        match self.budget.available_permits() < self.share_size() as usize {
            true => self.exhausted(),
            false => unanswered(),
        }
    }

    fn exhausted(&self) -> Error {
        Error::Exhausted {
            connections_max: self.limits.connections_max,
        }
    }

    /// The pool that makes room for another: one that nobody needs; when there is none until then, the one that was lent
    /// longest ago. None when there is room by now. One caller at a time looks for it; who waits for an idle one without
    /// an end keeps nobody waiting.
    async fn dispensable(&self, wanted: u32, until: Option<Instant>) -> Option<Open> {
        let _turn = OptionFuture::from(until.map(|_| self.making_room.lock())).await;
        loop {
            if self.budget.available_permits() >= wanted as usize {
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
            tokio::time::sleep(LENT / 4).await;
        }
    }
}
