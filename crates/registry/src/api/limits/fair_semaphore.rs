//! A first-in, first-out semaphore in which no single principal can hold every permit.
//!
//! ```text
//! take ─► the principal's own queue (up to its share) ─► the shared queue ─► a permit, until it is dropped
//! ```

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

/// The permits of one node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct FairSemaphore {
    all: Arc<Semaphore>,
    each: usize,
    lines: Arc<Mutex<HashMap<Arc<str>, Weak<Semaphore>>>>,
}

pub(crate) struct FairPermit {
    _all: OwnedSemaphorePermit,
    _own: OwnedSemaphorePermit,
}

impl FairSemaphore {
    pub(crate) fn new(all: usize, each: usize) -> FairSemaphore {
        FairSemaphore { all: Arc::new(Semaphore::new(all)), each, lines: Arc::default() }
    }

    /// Waits for a permit. Up to `each` calls of one principal can hold a permit or wait in the shared queue. Further
    /// calls wait in that principal's own queue.
    pub(crate) async fn take(&self, who: &Arc<str>) -> Result<FairPermit, AcquireError> {
        let own = self.line_of(who).acquire_owned().await?;
        let all = self.all.clone().acquire_owned().await?;
        Ok(FairPermit { _all: all, _own: own })
    }

    fn line_of(&self, who: &Arc<str>) -> Arc<Semaphore> {
        let mut lines = self.lines.lock();
        if let Some(line) = lines.get(who).and_then(Weak::upgrade) {
            return line;
        }
        // Drop unused queues. A queue is rarely created, so scanning all of them here is cheap.
        lines.retain(|_, line| line.strong_count() > 0);
        let line = Arc::new(Semaphore::new(self.each));
        lines.insert(who.clone(), Arc::downgrade(&line));
        line
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn a_principal_gets_only_its_share_however_many_calls_it_queues() {
        let semaphore = FairSemaphore::new(3, 2);
        let [greedy, other, third]: [Arc<str>; 3] = ["greedy", "other", "third"].map(Into::into);
        let _first = semaphore.take(&greedy).await.unwrap();
        let second = semaphore.take(&greedy).await.unwrap();
        let mut waiting: Vec<_> = (0..10).map(|_| Box::pin(semaphore.take(&greedy))).collect();
        for waiter in &mut waiting {
            assert!(futures::poll!(waiter.as_mut()).is_pending());
        }
        // The greedy principal is limited to two of the three permits, so another principal gets the third.
        let others = tokio::time::timeout(TIMEOUT, semaphore.take(&other)).await.unwrap();
        assert!(futures::poll!(waiting[0].as_mut()).is_pending());
        drop(second);
        let next = futures::poll!(waiting[0].as_mut());
        assert!(next.is_ready(), "the principal's queue is served in order");
        assert!(futures::poll!(waiting[1].as_mut()).is_pending());
        drop((waiting, others, next));
        let _third = semaphore.take(&third).await.unwrap();
        let known = semaphore.lines.lock().len();
        assert_eq!(known, 2, "an idle principal's queue is dropped");
    }
}
