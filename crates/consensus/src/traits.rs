//! Traits through which consensus calls the rest of the registry without depending on it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use reeve_domain::{Applied, Refusal, Revision, State};
use tonic::transport::Channel;

use super::ForwardedProposal;

/// Receives all applied changes in order, before the proposers get their responses.
pub trait AppliedSink: Send + Sync {
    /// Receives a batch of applied changes.
    ///
    /// This method runs on the consensus thread, so it must not block. There is one exception: it may wait for space
    /// in the archive's queue. The archive is this node's copy of the audit log. See docs/contributing/internals.md.
    fn applied(&self, batch: &[Arc<Applied>]);
    /// Called after a snapshot has replaced the State. The changes between the old State and the snapshot are never
    /// passed to `applied`.
    fn installed(&self, state: &State);
    /// Makes the changes up to revision `upto` durable. Once the call succeeds, they must survive a power cut.
    fn make_durable(&self, upto: Revision) -> Result<(), NotDurable>;
    /// Returns the observer of disk and peer latencies. The observer must not hold a `Consensus`. That would create a
    /// reference cycle, because a `Consensus` owns the log, and the log owns the observer.
    fn timer(&self) -> LatencyObserver {
        Arc::new(|_, _| {})
    }
}

/// Why `make_durable` failed.
#[derive(Debug)]
pub enum NotDurable {
    /// The call can be retried.
    Retryable(io::Error),
    /// The call must not be retried in this process, because earlier writes may have been lost too.
    Ever(io::Error),
}

/// A callback that receives the duration of a disk operation or a peer call. It must not block, because the log's
/// writer thread is one of its callers.
pub type LatencyObserver = Arc<dyn Fn(TimedEvent, Duration) + Send + Sync>;

/// An operation whose duration is measured: a disk operation, or a call from the leader to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimedEvent {
    /// The time from handing a flush to the log's writer until the flush's callback runs.
    LogFlush,
    SnapshotWrite,
    /// Loading, verifying and installing a received snapshot.
    SnapshotInstall,
    /// A status message that this peer responded to.
    PeerAnswer(u64),
    /// A status message to this peer that failed or timed out.
    PeerSilence(u64),
}

/// The registry's handlers for requests from peers.
#[async_trait]
pub trait PeerHandlers: Send + Sync {
    /// Repeats the policy check for a proposal. It runs on the leader, before the proposal is appended to the log.
    fn admit(&self, state: &State, proposal: &ForwardedProposal) -> Result<(), Refusal>;
    /// Runs on the leader, and answers a request that a node sent with `Consensus::ask`.
    async fn ask(&self, question: Bytes) -> Result<Bytes, String>;
    /// Returns a range of this node's archive.
    async fn fetch_archive(&self, range: Bytes) -> Result<Vec<Bytes>, String>;
    /// Whether this node's archive is complete. This method must not block.
    fn archive_is_whole(&self) -> bool;

    /// Whether the archive has been opened. Until then, it is unknown whether the archive is complete. A large archive
    /// finishes opening only after Raft has started.
    fn archive_is_open(&self) -> bool {
        true
    }
}

/// Opens channels to peers, including any TLS and proxy setup.
pub trait Dialer: Send + Sync {
    /// A lazily connected channel to a node at this address.
    fn channel(&self, node: u64, address: &str) -> Channel;
    /// An in-memory channel to a node of the same simulation. If this returns `Some`, `channel` is not used.
    #[cfg(test)]
    fn line(&self, _node: u64) -> Option<crate::tests::sim::environment::transport::MemoryChannel> {
        None
    }
}
