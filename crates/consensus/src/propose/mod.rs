//! Handles proposals. The leader appends them to the log, and a follower forwards them to the leader in batches.
//!
//! ```text
//! propose ─► leader? ─► check the policy again ─► set the timestamp ─► log
//!              └─ no ─► queue ─► ≤ 512 in a batch, ≤ 4 batches in flight ─► the leader's propose_here
//! ```
//! Without a leader, a proposal waits until its deadline. When the leader changes, proposals in flight are sent again.
//! That is safe because the state machine returns the original result for a request that it has seen before.

pub(crate) mod in_flight;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::errors::{ClientWriteError, RaftError};
use reeve_codec::proposal;
pub use reeve_codec::proposal::ForwardedProposal;
pub(crate) use reeve_codec::proposal::LeaderDecision;
use reeve_domain::cluster::version::entry_format;
use reeve_domain::{Entry, Refusal};
use reeve_proto::internal::v1 as wire;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use super::runtime::{self, time};
use super::types::{Committed, Payload};
use super::{Consensus, Unavailable};
use crate::leadership::log_time::StampRequest;
use crate::mutant::Mutant;
use crate::network::channels::ChannelKind;

/// The maximum number of proposals in one batch.
const BATCH_MAX: usize = 512;
/// The maximum size of a batch. A proposal that is larger than this is sent alone.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// The maximum size of an entry. Entries hold only metadata, and a larger entry would delay all entries after it.
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// A higher limit for a few rare commands. For example, a schema push may list thousands of files in one entry, and
/// masking rules may list thousands of tables.
const LARGE_ENTRY_BYTES_MAX: usize = reeve_domain::schema::LIST_BYTES_MAX + ENTRY_BYTES_MAX;
/// The maximum number of batches in flight.
const BATCHES_MAX: usize = 4;
/// The capacity of the queue. When it is full, callers wait.
const QUEUE: usize = 4096;
/// If a batch gets no response within this time, its proposals are sent again.
const BATCH_LIMIT: Duration = Duration::from_secs(5);
/// The pause after a failed attempt, so that retries do not overload a new leader.
const PAUSE: Duration = Duration::from_millis(20);

struct QueuedProposal {
    bytes: Bytes,
    answer: oneshot::Sender<Option<LeaderDecision>>,
}

/// The queue of proposals to forward to the leader.
#[derive(Clone)]
pub(crate) struct Forwarder {
    queue: mpsc::Sender<QueuedProposal>,
}

impl Forwarder {
    pub(crate) fn new() -> (Forwarder, ForwardTask) {
        let (queue, waiting) = mpsc::channel(QUEUE);
        (Forwarder { queue }, ForwardTask { waiting })
    }

    async fn send(&self, bytes: Bytes) -> Option<LeaderDecision> {
        let (answer, answered) = oneshot::channel();
        self.queue.send(QueuedProposal { bytes, answer }).await.ok()?;
        answered.await.ok().flatten()
    }
}

/// The task that owns the queue.
pub(crate) struct ForwardTask {
    waiting: mpsc::Receiver<QueuedProposal>,
}

impl ForwardTask {
    pub(crate) async fn run(mut self, consensus: Consensus) {
        let under_way = Arc::new(Semaphore::new(BATCHES_MAX));
        let mut batch = Vec::new();
        while !batch.is_empty() || self.waiting.recv_many(&mut batch, BATCH_MAX).await > 0 {
            let Ok(permit) = under_way.clone().acquire_owned().await else {
                return;
            };
            // More proposals may have arrived while this batch waited for its permit.
            while batch.len() < BATCH_MAX {
                let Ok(more) = self.waiting.try_recv() else { break };
                batch.push(more);
            }
            let rest = batch.split_off(fitting(&batch));
            let full = std::mem::replace(&mut batch, rest);
            let consensus = consensus.clone();
            runtime::spawn(async move {
                send(&consensus, full).await;
                drop(permit);
            });
        }
    }
}

/// How many proposals fit into one message; at least one.
fn fitting(batch: &[QueuedProposal]) -> usize {
    let mut bytes = 0;
    let fits = |queued: &&QueuedProposal| {
        bytes += queued.bytes.len();
        bytes <= BATCH_BYTES_MAX
    };
    batch.iter().take_while(fits).count().max(1)
}

/// Sends one batch. If that fails or the leader changes, each waiter gets `None` and retries.
async fn send(consensus: &Consensus, batch: Vec<QueuedProposal>) {
    let mut leadership = consensus.leadership();
    let lead = leadership.borrow_and_update().clone();
    let (bytes, answers): (Vec<_>, Vec<_>) = batch.into_iter().map(|q| (q.bytes, q.answer)).unzip();
    let results = match lead.leader {
        Some(leader) if leader != consensus.node_id() => {
            let call = call(consensus, leader, bytes);
            tokio::select! {
                biased;
                results = time::timeout(BATCH_LIMIT, call) => results.ok().flatten(),
                // Compare the leaders, because the watch channel also reports other changes.
                _ = leadership.wait_for(|now| now.leader != lead.leader) => None,
            }
        }
        _ => None,
    };
    let mut results = results.unwrap_or_default().into_iter();
    for answer in answers {
        let verdict = results.next().and_then(|bytes| proposal::decode_decision(&bytes).ok());
        // The caller may have reached its deadline.
        drop(answer.send(verdict));
    }
}

async fn call(consensus: &Consensus, leader: u64, entries: Vec<Bytes>) -> Option<Vec<Bytes>> {
    let address = consensus.address_of(leader)?;
    let mut client = consensus.links().client(leader, &address, ChannelKind::Forward);
    let envelope = Some(consensus.links().envelope_of(leader, Bytes::new()));
    let answer = client.propose(wire::ProposeRequest { envelope, entries }).await;
    answer.ok().map(|answer| answer.into_inner().results)
}

impl Consensus {
    /// Proposes an entry and waits until it is applied, here or at the leader.
    pub fn propose(
        &self,
        proposal: ForwardedProposal,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Committed, Unavailable>> {
        Box::pin(async move {
            self.wait_for_supported_version(&proposal.entry.command, deadline).await;
            if let Err(refusal) = self.check_version(&self.published().state, &proposal.entry.command) {
                // Refuse before forwarding, because a leader of an older release could not decode the command.
                return Ok(self.refused(refusal));
            }
            let mut packed = None;
            let attempt = async {
                loop {
                    match self.try_propose(&proposal, &mut packed).await? {
                        Some(LeaderDecision::Committed(committed)) => return Ok(committed),
                        Some(LeaderDecision::Refused(refusal)) => return Ok(self.refused(refusal)),
                        Some(LeaderDecision::Again) | None => self.wait_for_leader().await,
                    }
                }
            };
            match time::timeout_at(deadline, attempt).await {
                Ok(result) => result,
                Err(_) => Err(Unavailable::NoLeader),
            }
        })
    }

    /// Each voter's offset from the median clock, in milliseconds. Empty unless this node is the leader.
    pub fn clock_offsets(&self) -> BTreeMap<u64, i64> {
        match self.is_leader() {
            true => self.log_time().offsets(self.asking()),
            false => BTreeMap::new(),
        }
    }

    fn asking(&self) -> StampRequest {
        StampRequest {
            node: self.node_id(),
            is_alone: self.is_alone(),
            wall_ms: runtime::wall_ms(),
            at: time::now(),
        }
    }

    pub(crate) fn refused(&self, refusal: Refusal) -> Committed {
        Committed { revision: self.published().state.revision, outcome: Err(refusal) }
    }

    /// Makes one attempt. The proposal is encoded only if it must be forwarded, and `packed` caches the bytes.
    async fn try_propose(
        &self,
        proposal: &ForwardedProposal,
        packed: &mut Option<Bytes>,
    ) -> Result<Option<LeaderDecision>, Unavailable> {
        if self.is_leader() {
            return Ok(Some(self.propose_here(proposal.clone()).await));
        }
        let bytes = match packed {
            Some(bytes) => bytes.clone(),
            None => {
                let new =
                    proposal::encode(proposal).map_err(|error| Unavailable::Broken(error.to_string()))?;
                packed.insert(new.into()).clone()
            }
        };
        let Some(verdict) = self.forwarder().send(bytes).await else {
            return Ok(None);
        };
        if let LeaderDecision::Committed(committed) = &verdict {
            // Read your own writes: respond only after this node has applied the change too.
            self.wait_for_revision(committed.revision).await;
        }
        Ok(Some(verdict))
    }

    /// Refuses a proposal, if that is safe.
    ///
    /// A refusal promises that the request has had no effect and never will. But the request may be a retry. If an
    /// earlier attempt may still be waiting in the log, this method returns `Again`, and the caller retries. If an
    /// earlier attempt was applied, this method returns that attempt's result.
    fn refuse(&self, entry: &Entry, refusal: Refusal) -> LeaderDecision {
        if Mutant::RefuseBlindly.is_injected() {
            return LeaderDecision::Refused(refusal);
        }
        let is_settled = self.leadership().borrow().commit_status().is_some();
        if !is_settled || self.under_way().holds(entry) {
            return LeaderDecision::Again;
        }
        // Read State after the check above: a request that is no longer in flight has its result in State.
        let published = self.published();
        let requests = &published.state.requests;
        let known = entry.request.as_ref().and_then(|key| requests.recall(entry.actor.name(), key));
        match known {
            Some(Ok(known)) => LeaderDecision::Committed(Committed {
                revision: known.revision,
                outcome: known.outcome.clone().map_err(|refusal| *refusal),
            }),
            Some(Err(refusal)) => LeaderDecision::Refused(refusal),
            None => LeaderDecision::Refused(refusal),
        }
    }

    async fn wait_for_leader(&self) {
        time::sleep(PAUSE).await;
        let mut leadership = self.leadership();
        // `wait_for` fails if the node stops. The error can be ignored, because the caller's deadline ends the retries.
        let _ = leadership.wait_for(|lead| lead.leader.is_some()).await;
    }

    /// Handles a proposal on the leader: checks again that it is allowed, sets the timestamp, and appends the entry.
    pub(crate) async fn propose_here(&self, proposal: ForwardedProposal) -> LeaderDecision {
        if !self.is_leader() {
            return LeaderDecision::Again;
        }
        let published = self.published();
        let disk_check = self.disk().refusal().map_or(Ok(()), Err);
        let allowed = disk_check
            .and_then(|()| self.check_version(&published.state, &proposal.entry.command))
            .and_then(|()| self.handlers().admit(&published.state, &proposal));
        if let Err(refusal) = allowed {
            return self.refuse(&proposal.entry, refusal);
        }
        let mut entry = proposal.entry;
        entry.format = entry_format(published.state.cluster.version);
        entry.stamp = self.log_time().stamp(published.state.clock, self.asking());
        let Ok(bytes) = reeve_codec::entry::encode(&entry).map(Bytes::from) else {
            return LeaderDecision::Again;
        };
        let bytes_max = match &entry.command {
            reeve_domain::Command::PushSchema(_)
            | reeve_domain::Command::Backup(
                reeve_domain::backup::Command::CreatePreview(_)
                | reeve_domain::backup::Command::Rehearse(_)
                | reeve_domain::backup::Command::ApproveMaskRules(_),
            )
            | reeve_domain::Command::Cdc(
                reeve_domain::stream::cdc::CdcCommand::Create(_)
                | reeve_domain::stream::cdc::CdcCommand::CreateUnique(_)
                | reeve_domain::stream::cdc::CdcCommand::Edit(_),
            )
            | reeve_domain::Command::Migration(reeve_domain::schema::migration::MigrationCommand::TryPush(
                _,
            )) => LARGE_ENTRY_BYTES_MAX,
            reeve_domain::Command::Backup(command)
                if reeve_domain::backup::mask::rules_of(command).is_some() =>
            {
                LARGE_ENTRY_BYTES_MAX
            }
            _ => ENTRY_BYTES_MAX,
        };
        if bytes.len() > bytes_max {
            let why = format!("it is {} bytes long; the limit is {bytes_max}", bytes.len());
            return LeaderDecision::Refused(Refusal::field("request", why));
        }
        self.under_way().write(self.term(), &entry);
        match self.raft().client_write(Payload(bytes)).await {
            Ok(written) => LeaderDecision::Committed(written.data),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => LeaderDecision::Again,
            Err(error) => {
                tracing::warn!(%error, "a proposal was not written");
                LeaderDecision::Again
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_fits_in_one_message_and_is_never_empty() {
        let queued =
            |bytes: usize| QueuedProposal { bytes: vec![0; bytes].into(), answer: oneshot::channel().0 };
        let half = BATCH_BYTES_MAX / 2;
        assert_eq!(fitting(&[queued(half), queued(half), queued(1)]), 2);
        assert_eq!(fitting(&[queued(BATCH_BYTES_MAX + 1), queued(1)]), 1);
        assert_eq!(fitting(&[queued(1), queued(1)]), 2);
    }
}
