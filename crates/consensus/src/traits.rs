//! Traits through which consensus calls the rest of the registry without depending on it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use reeve_domain::{Applied, Refusal, Revision, State};
use tonic::transport::Channel;

use super::ForwardedProposal;

/// Hears of everything that was applied, in order, before anyone is answered.
pub trait AppliedSink: Send + Sync {
    /// These were applied; called on the applying task, and with it on the thread of consensus: it may wait for nothing
    /// but room in the archive's queue (docs/contributing/internals.md).
    fn applied(&self, batch: &[Arc<Applied>]);
    /// The state was replaced by a snapshot's; what lies between was not heard.
    fn installed(&self, state: &State);
    /// Everything up to this revision must survive a power cut once this returns.
    fn make_durable(&self, upto: Revision) -> Result<(), NotDurable>;
    /// Who hears how long the disk and the other nodes took. The log keeps it: it must not lead back to consensus.
    fn timer(&self) -> LatencyObserver {
        Arc::new(|_, _| {})
    }
}

/// Why something does not survive a power cut.
#[derive(Debug)]
pub enum NotDurable {
    /// It may be tried again.
    Yet(io::Error),
    /// Not while this process lives: what it wrote before may be lost, too.
    Ever(io::Error),
}

/// Called where somebody was waited for, also on the log's own thread: it must not wait itself.
pub type LatencyObserver = Arc<dyn Fn(TimedEvent, Duration) + Send + Sync>;

/// What this node waits for: its disk, and as the leader the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimedEvent {
    /// From handing a flush to the log's writer to its callback.
    LogFlush,
    SnapshotWrite,
    /// Read whole, checked and taken in.
    SnapshotInstall,
    /// A word to this node, and its answer.
    PeerAnswer(u64),
    /// A word to this node that was not answered.
    PeerSilence(u64),
}

/// What other rooms answer when nodes ask each other.
#[async_trait]
pub trait PeerHandlers: Send + Sync {
    /// Decides policy again, as the leader, for a proposal that came from another node.
    fn admit(&self, state: &State, proposal: &ForwardedProposal) -> Result<(), Refusal>;
    /// Answers a question to the leader.
    async fn ask(&self, question: Bytes) -> Result<Bytes, String>;
    /// Answers for a range of the archive.
    async fn fetch_archive(&self, range: Bytes) -> Result<Vec<Bytes>, String>;
    /// Whether nothing is missing in this node's archive; it must not wait.
    fn archive_is_whole(&self) -> bool;

    /// Whether that is known yet: a large one is opened while the node takes part.
    fn archive_is_open(&self) -> bool {
        true
    }
}

/// Opens channels to peers; TLS and proxies are its business.
pub trait Dialer: Send + Sync {
    /// A lazy channel to a node that is said to be at this address.
    fn channel(&self, node: u64, address: &str) -> Channel;
    /// In memory instead, to a node of the same simulation.
    #[cfg(test)]
    fn line(&self, _node: u64) -> Option<crate::tests::sim::environment::transport::MemoryChannel> {
        None
    }
}
