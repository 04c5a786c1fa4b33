//! Delivers every batch of change events to watchers, in order, and reports any gap.
//!
//! ```text
//! consensus ─► publish ─► window (the last revisions, shared) ◄─ cursor of each stream
//! ```
//! The window is a shared buffer of the most recent revisions. Each stream holds a cursor into the window instead of
//! its own queue, so an event is in memory only once, however many watchers there are.

mod stream;
mod window;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use parking_lot::RwLock;
use reeve_domain::{Event, Revision};
use tokio::sync::watch;

pub use stream::{QUEUE_MAX, Subscription, WatchItem};
pub use window::{Batch, Compacted, WINDOW_MAX};

use reeve_consensus::mutant::Mutant;
use window::Window;

/// A cloneable handle on the window.
#[derive(Clone)]
pub struct WatchHub {
    window: Arc<RwLock<Window>>,
    head: Arc<watch::Sender<Revision>>,
}

impl Default for WatchHub {
    fn default() -> WatchHub {
        WatchHub::new(Revision(0))
    }
}

impl WatchHub {
    /// An empty window that starts after `revision`.
    pub fn new(revision: Revision) -> WatchHub {
        WatchHub {
            window: Arc::new(RwLock::new(Window::beginning_after(revision))),
            head: Arc::new(watch::Sender::new(revision)),
        }
    }

    /// Subscribes to all changes after a revision. If this node has not reached that revision, the stream waits for it.
    pub fn watch(&self, after: Revision) -> Result<Subscription, Compacted> {
        self.window.read().check(after)?;
        Ok(Subscription::new(self.window.clone(), self.head.subscribe(), after))
    }

    /// Publishes the events of one change.
    pub fn publish(&self, revision: Revision, events: impl Into<Arc<[Event]>>) {
        self.publish_all([(revision, events.into())]);
    }

    /// Publishes the events of several changes, and wakes the watchers once. Revisions that the window already has are
    /// ignored.
    pub fn publish_all(&self, changes: impl IntoIterator<Item = (Revision, Arc<[Event]>)>) {
        let mut last = None;
        let mut window = self.window.write();
        for (revision, mut events) in changes {
            if Mutant::WatchGap.is_injected() && revision.0.is_multiple_of(7) {
                events = Arc::default();
            }
            if window.push(Batch::new(revision, events)) {
                last = Some(revision);
            }
        }
        drop(window);
        if let Some(last) = last {
            self.head.send_replace(last);
        }
    }

    /// Empties the window and restarts it after `revision`. Call this when a snapshot has replaced all changes up to
    /// that revision.
    pub fn restart_after(&self, revision: Revision) {
        let former = std::mem::replace(&mut *self.window.write(), Window::beginning_after(revision));
        self.head.send_replace(revision);
        // Free the old window on another thread. The window can hold 100,000 changes, and freeing them here would
        // delay the Raft votes and appends that this thread also handles.
        tokio::task::spawn_blocking(move || drop(former));
    }

    /// The last revision published.
    pub fn head(&self) -> Revision {
        *self.head.borrow()
    }

    /// How many streams are open.
    pub fn streams(&self) -> usize {
        self.head.receiver_count()
    }
}
