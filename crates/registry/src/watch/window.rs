//! The window, a buffer of the most recent revisions from which watch streams read. Each revision is encoded once for
//! all watchers that may see every tenant.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use reeve_domain::{Event, Revision};

/// How many revisions are kept in memory, so that streams can resume from them.
pub const WINDOW_MAX: usize = 100_000;

/// Encodings are cached for this many recent changes. A watcher that is further behind encodes each change itself.
const WIRE_MAX: usize = super::QUEUE_MAX;
/// A tenant's endpoint depends on the watcher's network, so each network needs its own encoding of a change. Encodings
/// are cached for at most this many networks. Watchers on any other network encode the change themselves.
const NETWORKS_MAX: usize = 8;

/// All events of one change.
#[derive(Debug)]
pub struct Batch {
    pub revision: Revision,
    pub events: Arc<[Event]>,
    wire: Mutex<EncodedBatch>,
}

#[derive(Debug, Default)]
struct EncodedBatch {
    is_old: bool,
    /// The encoding for each network. `None` if the change has nothing to send.
    encoded: Vec<(Box<str>, Option<Bytes>)>,
}

impl Batch {
    /// The events of one revision; there may be none.
    pub fn new(revision: Revision, events: Arc<[Event]>) -> Batch {
        Batch { revision, events, wire: Mutex::default() }
    }

    /// The batch as encoded for `network`. Use this only for watchers that may see every tenant. The first caller
    /// encodes the batch, and later callers share the result.
    pub fn wire(&self, network: &str, encode: impl FnOnce() -> Option<Bytes>) -> Option<Bytes> {
        let mut wire = self.wire.lock();
        if let Some((_, bytes)) = wire.encoded.iter().find(|(known, _)| **known == *network) {
            return bytes.clone();
        }
        let bytes = encode();
        if !wire.is_old && wire.encoded.len() < NETWORKS_MAX {
            wire.encoded.push((network.into(), bytes.clone()));
        }
        bytes
    }

    /// Drops the cached encodings, and stops caching new ones.
    fn grow_old(&self) {
        *self.wire.lock() = EncodedBatch { is_old: true, encoded: Vec::new() };
    }
}

/// The requested start is older than the window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "changes before revision {oldest} are compacted; list everything again, and watch from the listing's revision"
)]
pub struct Compacted {
    /// The oldest revision that is still available.
    pub oldest: Revision,
}

pub(super) struct Window {
    batches: VecDeque<Arc<Batch>>,
    /// The revision just before the oldest revision in the window.
    base: Revision,
}

impl Window {
    pub(super) fn beginning_after(base: Revision) -> Window {
        Window { batches: VecDeque::new(), base }
    }

    pub(super) fn check(&self, after: Revision) -> Result<(), Compacted> {
        if after < self.base {
            return Err(Compacted { oldest: self.base.next() });
        }
        Ok(())
    }

    /// Adds the next revision. Returns false if the revision is already known. If revisions were skipped, the window
    /// is emptied first. Streams that are behind then fail instead of silently missing those revisions.
    pub(super) fn push(&mut self, batch: Batch) -> bool {
        let head = self.head();
        if batch.revision <= head {
            return false;
        }
        if batch.revision != head.next() {
            *self = Window::beginning_after(Revision(batch.revision.0 - 1));
        }
        self.batches.push_back(Arc::new(batch));
        let aged = self.batches.len().checked_sub(WIRE_MAX + 1);
        if let Some(old) = aged.and_then(|at| self.batches.get(at)) {
            old.grow_old();
        }
        while self.batches.len() > WINDOW_MAX {
            self.base = self.batches.pop_front().map_or(self.base, |gone| gone.revision);
        }
        true
    }

    pub(super) fn head(&self) -> Revision {
        self.batches.back().map_or(self.base, |last| last.revision)
    }

    /// Up to `limit` batches after a revision, and how many more there are.
    pub(super) fn after(&self, revision: Revision, limit: usize) -> (Vec<Arc<Batch>>, usize) {
        let from = self.batches.partition_point(|batch| batch.revision <= revision);
        let taken: Vec<_> = self.batches.range(from..).take(limit).cloned().collect();
        let left = self.batches.len() - from - taken.len();
        (taken, left)
    }
}
