//! Read consistency levels, and the loop that batches waiting readers into one ReadIndex round.

pub(crate) mod follower_confirmed;
pub(crate) mod freshness;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::ReadPolicy;
use reeve_domain::Revision;
use reeve_proto::internal::v1 as wire;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use self::follower_confirmed::FollowerConfirmation;
use super::runtime::time;
use super::state_machine::PublishedState;
use super::{Consensus, Unavailable};
use crate::mutant::Mutant;
use crate::network::channels::ChannelKind;

/// The maximum number of readers that wait for one round.
const WAITING_MAX: usize = 4096;
const ROUND_LIMIT: Duration = Duration::from_secs(2);
/// After a round with at least this many readers, the loop pauses for one timer tick, so that more readers can share
/// the next round. A lone reader is never delayed. The value was chosen because one round costs the cluster about as
/// much as ten reads.
const MANY: usize = 10;
const REST: Duration = Duration::from_millis(1);
const PAUSE: Duration = Duration::from_millis(20);

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadConsistency {
    /// Sees every write that was acknowledged before the read began.
    Linearizable,
    /// Sees at least this revision. A node can serve this without a leader, so the staleness may be unknown.
    AtLeast(Revision),
    /// Returns at once. The view is marked as stale if its staleness exceeds this bound.
    Bounded(Duration),
    /// Returns at once, however stale the view is.
    Stale,
}

/// A state to read from, and how fresh it is.
#[derive(Clone, Debug)]
pub struct ReadView {
    pub published: Arc<PublishedState>,
    /// `None` if unknown.
    pub staleness: Option<Duration>,
    /// The staleness is unknown, or exceeds the requested bound.
    pub stale: bool,
}

impl ReadView {
    /// The state itself.
    pub fn state(&self) -> &reeve_domain::State {
        &self.published.state
    }
}

type Waiter = oneshot::Sender<Option<u64>>;

/// The queue of readers that wait for a round.
#[derive(Clone)]
pub(crate) struct ReadQueue {
    waiters: mpsc::Sender<Waiter>,
    rounds: Arc<AtomicU64>,
}

/// The task that owns the queue.
pub(crate) struct ReadIndexTask {
    waiting: mpsc::Receiver<Waiter>,
    count: Arc<AtomicU64>,
}

impl ReadQueue {
    pub(crate) fn new() -> (ReadQueue, ReadIndexTask) {
        let (waiters, waiting) = mpsc::channel(WAITING_MAX);
        let count = Arc::<AtomicU64>::default();
        let rounds = count.clone();
        (ReadQueue { waiters, rounds }, ReadIndexTask { waiting, count })
    }

    /// Waits for the next round and returns its read index. `None` if the round failed.
    async fn index(&self) -> Option<u64> {
        let (sender, receiver) = oneshot::channel();
        self.waiters.send(sender).await.ok()?;
        receiver.await.ok().flatten()
    }
}

impl ReadIndexTask {
    pub(crate) async fn run(mut self, consensus: Consensus) {
        let mut waiters = Vec::new();
        // A reader that arrives during a round waits for the next round. The current round could miss a write that was
        // acknowledged after the round began but before the reader arrived.
        while self.waiting.recv_many(&mut waiters, WAITING_MAX).await > 0 {
            self.count.fetch_add(1, Ordering::Relaxed);
            let index = time::timeout(ROUND_LIMIT, consensus.round()).await.ok().flatten();
            let is_busy = waiters.len() >= MANY;
            for waiter in waiters.drain(..) {
                // The reader may have reached its deadline.
                let _ = waiter.send(index);
            }
            if is_busy {
                time::sleep(REST).await;
            }
        }
    }
}

impl Consensus {
    /// Returns a view at the requested consistency level. A view that exceeds its staleness bound is marked stale.
    pub fn read(
        &self,
        level: ReadConsistency,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ReadView, Unavailable>> {
        Box::pin(async move {
            match level {
                ReadConsistency::Stale => Ok(self.view(None)),
                ReadConsistency::Bounded(max) => Ok(self.view(Some(max))),
                ReadConsistency::AtLeast(revision) => {
                    let wait = self.wait_for_revision(revision);
                    match time::timeout_at(deadline, wait).await {
                        Ok(()) => Ok(self.view(None)),
                        Err(_) => Err(Unavailable::NotCaughtUp { requested: revision }),
                    }
                }
                ReadConsistency::Linearizable if Mutant::ReadWithoutIndex.is_injected() => {
                    Ok(self.view(None))
                }
                ReadConsistency::Linearizable => {
                    let linearize = self.linearize();
                    time::timeout_at(deadline, linearize).await.map_err(|_| Unavailable::NoLeader)?;
                    let published = self.published();
                    Ok(ReadView { published, staleness: Some(Duration::ZERO), stale: false })
                }
            }
        })
    }

    /// The number of ReadIndex rounds that this node has run.
    pub fn read_rounds(&self) -> u64 {
        self.read_queue().rounds.load(Ordering::Relaxed)
    }

    /// The upper bound on this node's staleness.
    pub fn staleness(&self) -> Option<Duration> {
        self.age_of(&self.published())
    }

    /// The upper bound on the staleness of a view that was taken earlier.
    pub fn age_of(&self, view: &PublishedState) -> Option<Duration> {
        if Mutant::UnderstateAge.is_injected() {
            return Some(Duration::ZERO);
        }
        // The leader's current commit status gives a bound only if the view includes that commit index. Otherwise the
        // leader computes the bound from its own recent status messages, in the same way as a follower.
        let lead = self.leadership().borrow().clone();
        let applied = view.applied_index;
        let own = lead.commit_status().filter(|status| status.committed_index <= applied);
        let from_leader = self.freshness().staleness(applied);
        own.map(|status| status.quorum_age).into_iter().chain(from_leader).min()
    }

    fn view(&self, max: Option<Duration>) -> ReadView {
        // Take the view first, then compute its age. If this process pauses in between, the age includes the pause.
        let published = self.published();
        let staleness = self.age_of(&published);
        let stale = staleness.is_none_or(|age| max.is_some_and(|max| age > max));
        ReadView { published, staleness, stale }
    }

    async fn linearize(&self) {
        loop {
            if let Some(index) = self.read_queue().index().await {
                if !Mutant::ReadBeforeApplied.is_injected() {
                    self.wait_for_index(index).await;
                }
                return;
            }
            time::sleep(PAUSE).await;
        }
    }

    /// Runs one ReadIndex round for all waiting readers.
    async fn round(&self) -> Option<u64> {
        if self.is_leader() {
            let linearizer = self.raft().get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
            return Some(linearizer.read_log_id().log_id().index);
        }
        let mut leadership = self.leadership();
        let leader = leadership.borrow_and_update().leader?;
        let address = self.address_of(leader)?;
        let mut client = self.links().client(leader, &address, ChannelKind::Beat);
        // Sample the vote now, after all reads of this round have begun.
        let envelope = self.links().envelope(leader, &self.vote().await?).ok()?;
        tokio::select! {
            biased;
            answer = client.read_index(wire::ReadIndexRequest { envelope }) => {
                let answer = answer.ok()?.into_inner();
                // Fail if this node's data directory was rolled back. The node may then have forgotten a later vote,
                // so the vote that it just sent cannot confirm a read.
                self.others().remind(answer.caller_held).ok()?;
                Some(answer.index)
            }
            // A frozen leader would block every reader on this node, so give up when the leader changes.
            _ = leadership.wait_for(|now| now.leader != Some(leader)) => None,
        }
    }

    /// Serves a follower's ReadIndex request. If the leader and that follower form a quorum, this returns at once.
    /// Otherwise the request waits for the leader's next round.
    pub(crate) async fn read_index_for(
        &self,
        confirmation: Option<FollowerConfirmation>,
    ) -> Result<u64, Unavailable> {
        if let Some(confirmation) = confirmation
            && let Some(index) = self.index_confirmed_by(confirmation).await
        {
            return Ok(index);
        }
        self.leader_read_index().await
    }

    /// Gets the read index from this node's next round. Fails unless this node is the leader.
    pub(crate) async fn leader_read_index(&self) -> Result<u64, Unavailable> {
        if !self.is_leader() {
            return Err(Unavailable::NoLeader);
        }
        self.read_queue().index().await.ok_or(Unavailable::NoLeader)
    }

    pub(crate) async fn wait_for_index(&self, index: u64) {
        self.board().reached.index.wait(index).await;
    }

    /// Waits until this node has applied the revision. That may never happen, so the caller must limit the wait.
    pub async fn wait_for_revision(&self, revision: Revision) {
        self.board().reached.revision.wait(revision.0).await;
    }

    /// Waits until an operation, a group or a principal has changed after revision `since`.
    pub async fn wait_for_work(&self, since: Revision) {
        self.board().reached.work.wait(since.next().0).await;
    }
}
