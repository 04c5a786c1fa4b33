//! One watcher's cursor in the window of recent revisions.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use futures::Stream;
use parking_lot::RwLock;
use reeve_domain::Revision;
use tokio::sync::watch;

use super::window::{Batch, Window};

/// Once a stream has caught up, it may fall behind by this many revisions. If it falls further behind, it ends with
/// `Lagged`.
pub const QUEUE_MAX: usize = 1_024;
/// At most this many batches are copied each time the window is locked.
const TAKE_MAX: usize = 256;

/// What a stream yields.
#[derive(Clone, Debug)]
pub enum WatchItem {
    /// The next change.
    Batch(Arc<Batch>),
    /// The stream has ended. Either the consumer was too slow, or a Raft snapshot replaced changes that were not sent.
    /// Nothing after `resume_after` was delivered.
    Lagged { resume_after: Revision },
}

/// A stream of all changes after a revision, in order.
pub struct Subscription {
    window: Arc<RwLock<Window>>,
    head: watch::Receiver<Revision>,
    cursor: Revision,
    taken: VecDeque<Arc<Batch>>,
    is_live: bool,
    is_over: bool,
}

impl Subscription {
    pub(super) fn new(
        window: Arc<RwLock<Window>>,
        head: watch::Receiver<Revision>,
        after: Revision,
    ) -> Subscription {
        Subscription { window, head, cursor: after, taken: VecDeque::new(), is_live: false, is_over: false }
    }

    /// Waits for the next change. Returns `None` once the stream has lagged or the node stops.
    pub async fn next(&mut self) -> Option<WatchItem> {
        loop {
            if self.is_over {
                return None;
            }
            if let Some(batch) = self.taken.pop_front() {
                self.cursor = batch.revision;
                return Some(WatchItem::Batch(batch));
            }
            self.head.borrow_and_update();
            if self.take().is_err() {
                self.is_over = true;
                return Some(WatchItem::Lagged { resume_after: self.cursor });
            }
            if self.taken.is_empty() && self.head.changed().await.is_err() {
                return None;
            }
        }
    }

    /// Converts the subscription to a `Stream`, for use as a response body.
    pub fn into_stream(self) -> impl Stream<Item = WatchItem> + Send {
        futures::stream::unfold(self, |mut own| async move {
            let item = pin!(own.next()).await?;
            Some((item, own))
        })
    }

    /// Copies the next batches from the window. A new stream may start anywhere in the window. Once the stream has
    /// caught up, it fails if it falls more than `QUEUE_MAX` revisions behind.
    fn take(&mut self) -> Result<(), ()> {
        let window = self.window.read();
        if window.check(self.cursor).is_err() {
            return Err(());
        }
        let (taken, left) = window.after(self.cursor, TAKE_MAX);
        if self.is_live && taken.len() + left > QUEUE_MAX {
            return Err(());
        }
        self.is_live |= left == 0;
        self.taken = taken.into();
        Ok(())
    }
}
