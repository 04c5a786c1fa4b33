//! State and helpers that all gRPC handlers share, for admitting calls, reading and proposing.

mod ahead;
mod consequences;
mod harmful;
pub(super) mod operation_index;
mod policies;
pub(super) mod read_batch;
pub(super) mod state_hash;
pub(super) mod waker_relay;

use std::borrow::Borrow;
use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use reeve_convert as convert;
use reeve_convert::BadField;
use reeve_domain::group::liveness::AgentLiveness;
use reeve_domain::machine::operation::plan::{OperationDecision, Reason as WaitReason, decide_next};
use reeve_domain::machine::request::Key;
use reeve_domain::{Answer, NodeId, Operation, OperationId, Refusal, Revision, Stamp, State};
use reeve_proto::CanonicalRequest;
use reeve_proto::error::{self, Reason};
use reeve_proto::v1;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

use self::operation_index::OperationIndex;
use self::read_batch::ReadBatcher;
use self::state_hash::StateHashCache;
use self::waker_relay::WakerRelay;
use super::limits::concurrency::ConcurrencyLimiter;
use super::limits::fair_semaphore::FairSemaphore;
use super::limits::rate::{LimitClass, RateLimits};
use super::middleware::admission::AdmittedCall;
use super::request::idempotency;
use crate::api::status::{self, refused};
use crate::archive::ArchiveError;
use crate::config::Limits;
use crate::controllers::{self, AgentHeartbeat};
use crate::node::context::NodeContext;
use crate::policy::{self, Denied, Intent, Permit};
use reeve_consensus::{Committed, PublishedState, ReadConsistency, ReadView, RemovalPermit, Unavailable};

/// After this long without contact with a quorum, a node marks its responses as stale, even if the caller set no
/// staleness bound.
const FRESH_MAX: Duration = Duration::from_secs(10);
/// When a node does not know a certificate's principal yet, the node makes one linearizable read to update its State.
/// This is the timeout of that read.
const RECOGNISE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of times that a command is proposed. A command is checked and proposed again if the policies
/// changed between the check and the commit.
const POLICY_ATTEMPTS: usize = 3;
/// The retry delay that is suggested to callers while this node's archive is being repaired.
pub(super) const ARCHIVE_PAUSE: Duration = Duration::from_secs(2);

/// Shared by all handlers of one node; cheap to clone.
///
/// The fields are wrapped in a trait object to save compile time. The compiler checks several times that each
/// handler's future is `Send`, and each check visits every type that the future holds. These checks are the largest
/// part of this crate's compile time. They do not look inside a trait object. The most frequently used methods return
/// boxed futures for the same reason.
#[derive(Clone)]
pub(super) struct HandlerContext(Arc<dyn Borrow<Shared> + Send + Sync>);

impl Deref for HandlerContext {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        (*self.0).borrow()
    }
}

/// The fields of a [`HandlerContext`].
pub(super) struct Shared {
    pub node: NodeContext,
    pub rate_limits: Arc<RateLimits>,
    pub concurrency: Arc<ConcurrencyLimiter>,
    /// Limits how many watches send their initial listing of tenants at once.
    pub listings: FairSemaphore,
    /// Held while signing records for an agent.
    pub signing: Arc<Mutex<()>>,
    pub hashes: StateHashCache,
    pub content_hashes: StateHashCache,
    pub newest: OperationIndex,
    relay: WakerRelay,
    linearizing: ReadBatcher<ReadView>,
    /// Cancelled when this node is about to stop.
    pub shutdown: CancellationToken,
}

/// An immutable snapshot of State.
#[derive(Clone, Debug)]
pub(super) struct StateView(Arc<PublishedState>);

impl Deref for StateView {
    type Target = State;

    fn deref(&self) -> &State {
        &self.0.state
    }
}

impl StateView {
    /// The State with the index of its last applied log entry.
    pub(super) fn published(&self) -> Arc<PublishedState> {
        self.0.clone()
    }
}

/// A State, and how fresh it is.
pub(super) struct StateRead {
    pub state: StateView,
    pub staleness: Option<Duration>,
    pub freshness: v1::Freshness,
}

/// A proposal's result, and a State that includes the change.
pub(super) struct ProposalOutcome {
    pub answer: Answer,
    /// The revision of the change. `state` may include later changes.
    pub revision: Revision,
    pub state: StateView,
}

/// The current liveness of agents.
pub(super) struct LivenessView {
    pub state: StateView,
    pub liveness: AgentLiveness,
    pub now: Stamp,
}

impl LivenessView {
    /// Converts an operation to its wire form, and adds its progress and the reason why it is waiting.
    pub(super) fn operation(&self, operation: &Operation) -> v1::Operation {
        let decision = decide_next(&self.state, operation, &self.liveness, self.now);
        let is_silent = matches!(decision, Some(OperationDecision::Wait(WaitReason::AgentSilent { .. })));
        let waits_for = match decision {
            Some(OperationDecision::Wait(reason)) => reason.to_string(),
            Some(OperationDecision::InProgress { agent }) => format!("agent {agent}, running"),
            Some(OperationDecision::Timeout(_)) | None => String::new(),
        };
        let progress = self.liveness.progress_of(operation).filter(|_| !is_silent);
        v1::Operation {
            progress: progress.map(|progress| convert::progress(&self.state, operation, progress)),
            move_status: convert::online::status(&self.state, operation, progress, self.now),
            ..convert::operation(operation, waits_for)
        }
    }
}

impl HandlerContext {
    pub(super) fn new(node: NodeContext, limits: &Limits, shutdown: CancellationToken) -> HandlerContext {
        HandlerContext(Arc::new(Shared {
            node,
            rate_limits: Arc::new(RateLimits::new(limits.rates)),
            concurrency: Arc::new(ConcurrencyLimiter::new(limits)),
            listings: FairSemaphore::new(limits.listings, limits.listings_per_principal),
            signing: Arc::default(),
            hashes: StateHashCache::by(State::hash),
            content_hashes: StateHashCache::by(State::content_hash),
            newest: OperationIndex::default(),
            relay: WakerRelay::begin(),
            linearizing: ReadBatcher::default(),
            shutdown,
        }))
    }

    /// Splits a request into two parts: the `AdmittedCall` that the middleware attached, and the request's message.
    pub(super) fn admit<T>(&self, request: Request<T>) -> Result<(AdmittedCall, T), Status> {
        let (_, mut extensions, wire) = request.into_parts();
        let call = extensions.remove::<AdmittedCall>().ok_or(Denied::NoIdentity)?;
        Ok((call, wire))
    }

    /// Counts a rejection in the metrics if `checked`, the result of a rate or concurrency check, is an error. Returns
    /// `checked` unchanged.
    pub(super) fn counted<T>(&self, class: LimitClass, checked: Result<T, Status>) -> Result<T, Status> {
        if checked.is_err() {
            self.node.metrics.count_limited(class.as_str());
        }
        checked
    }

    /// Checks that the caller is known, and that its role and scope allow the call. A caller may be unknown only
    /// because this node has not yet applied the caller's enrollment. For an unknown caller, the check is therefore
    /// repeated after a linearizable read.
    pub(super) async fn recognise(&self, call: &AdmittedCall) -> Result<(), Status> {
        match policy::authorize_call(&self.state(), &call.caller, call.rpc) {
            Ok(_) => Ok(()),
            Err(Denied::Unknown(_)) => {
                let deadline = call.deadline.min(Instant::now() + RECOGNISE_TIMEOUT);
                let view = self.node.consensus.read(ReadConsistency::Linearizable, deadline).await;
                let view = view.map_err(unavailable)?;
                policy::authorize_call(view.state(), &call.caller, call.rpc)?;
                Ok(())
            }
            Err(denied) => Err(denied.into()),
        }
    }

    /// This node's current State.
    pub(super) fn state(&self) -> StateView {
        StateView(self.node.consensus.published())
    }

    /// Returns the current State if the predicate `holds` is true for it. Otherwise returns the State from a
    /// linearizable read.
    pub(super) async fn state_with(
        &self,
        call: &AdmittedCall,
        holds: impl Fn(&State) -> bool,
    ) -> Result<StateView, Status> {
        let state = self.state();
        if holds(&state) {
            return Ok(state);
        }
        Ok(self.read(call, ReadConsistency::Linearizable).await?.state)
    }

    /// Reads State at the requested consistency level. The result is marked stale if its age exceeds the staleness
    /// bound.
    pub(super) fn read<'a>(
        &'a self,
        call: &'a AdmittedCall,
        level: ReadConsistency,
    ) -> BoxFuture<'a, Result<StateRead, Status>> {
        Box::pin(async move {
            let read = pin!(self.node.consensus.read(level, call.deadline));
            let view = match level {
                ReadConsistency::Bounded(_) | ReadConsistency::Stale => read.await,
                ReadConsistency::AtLeast(_) => self.wait(call, read).await,
                ReadConsistency::Linearizable => {
                    let ask = self.wait(call, read);
                    self.linearizing.answer(call.deadline, ask).await
                }
            };
            let view = view.map_err(unavailable)?;
            Ok(self.reading(StateView(view.published), view.staleness, view.stale))
        })
    }

    /// Awaits a future that the consensus thread completes. The wake-up normally goes through the `WakerRelay`, whose
    /// task runs on the API thread. A forwarded call bypasses the relay, because such a call runs on the consensus
    /// thread and must not depend on the API thread.
    async fn wait<F: Future + Unpin>(&self, call: &AdmittedCall, work: F) -> F::Output {
        match call.is_forwarded {
            true => work.await,
            false => self.relay.wait(work).await,
        }
    }

    /// Reads this node's State without waiting.
    pub(super) fn stale(&self) -> StateRead {
        // Read the State before its age, so that a pause between the two reads counts toward the reported staleness.
        let state = self.state();
        let staleness = self.node.consensus.age_of(&state.0);
        let freshness = self.freshness(state.revision, staleness);
        StateRead { state, staleness, freshness }
    }

    /// The freshness that this node reports when the caller set no staleness bound.
    pub(super) fn freshness(&self, revision: Revision, staleness: Option<Duration>) -> v1::Freshness {
        let stale = staleness.is_none_or(|staleness| staleness > FRESH_MAX);
        convert::freshness(revision, staleness, stale, self.node.node_id)
    }

    fn reading(&self, state: StateView, staleness: Option<Duration>, stale: bool) -> StateRead {
        let freshness = convert::freshness(state.revision, staleness, stale, self.node.node_id);
        StateRead { state, staleness, freshness }
    }

    /// Waits until this node has applied the revision.
    pub(super) async fn reach(&self, revision: Revision) {
        self.node.consensus.wait_for_revision(revision).await;
    }

    /// Waits until this node's State is newer than `revision`.
    pub(super) async fn newer_than(&self, revision: Revision) {
        self.reach(revision.next()).await;
    }

    /// Builds the request's idempotency key.
    pub(super) fn key<R: CanonicalRequest>(&self, call: &AdmittedCall, wire: &R) -> Result<Key, BadField> {
        // A request id with a timestamp expires when that timestamp is too old. The State's clock advances only with
        // writes, so use the wall clock too. An old id then counts as expired even if there has been no recent write.
        let now = self.state().clock.max(convert::time::now());
        idempotency::key(call.rpc, wire, now)
    }

    /// Proposes a command, and returns a State that includes the change.
    pub(super) fn propose<'a>(
        &'a self,
        call: &'a AdmittedCall,
        mut permit: Permit,
        intent: Intent,
    ) -> BoxFuture<'a, Result<ProposalOutcome, Status>> {
        Box::pin(async move {
            self.check_accepted(call, &mut permit, &intent)?;
            let mut attempts = 1;
            let committed = loop {
                self.check_policies(call, &mut permit, &intent).await?;
                let committed = self.commit(call, permit.clone(), intent.clone()).await?;
                if !matches!(committed.outcome, Err(Refusal::PolicyChanged)) || attempts == POLICY_ATTEMPTS {
                    break committed;
                }
                attempts += 1;
                self.read(call, ReadConsistency::Linearizable).await?;
            };
            let state = self.state();
            let answer = committed.outcome.map_err(|refusal| refused(call, &refusal, &state))?;
            Ok(ProposalOutcome { answer, revision: committed.revision, state })
        })
    }

    async fn commit(&self, call: &AdmittedCall, permit: Permit, intent: Intent) -> Result<Committed, Status> {
        let timeout = call.deadline.saturating_duration_since(Instant::now());
        let intent = intent.traced(call.trace_id.clone()).or_because(&call.reason);
        let proposed = pin!(policy::propose(&self.node, permit, intent, timeout));
        self.wait(call, proposed).await.map_err(unavailable)
    }

    /// Proposes a node's removal. The calling handler must hold the permit from `removal_permit`.
    pub(super) async fn propose_with_permit(
        &self,
        call: &AdmittedCall,
        mut permit: Permit,
        intent: Intent,
        removal_permit: &RemovalPermit,
    ) -> Result<(), Status> {
        self.check_accepted(call, &mut permit, &intent)?;
        self.check_policies(call, &mut permit, &intent).await?;
        let timeout = call.deadline.saturating_duration_since(Instant::now());
        let intent = intent.traced(call.trace_id.clone()).or_because(&call.reason);
        let committed = policy::propose_with_permit(&self.node, permit, intent, timeout, removal_permit)
            .await
            .map_err(unavailable)?;
        let answer = committed.outcome.map_err(|refusal| convert::refusal(&refusal));
        answer.map(drop)
    }

    /// Waits for the permit that serializes node removals.
    pub(super) async fn removal_permit(&self, call: &AdmittedCall) -> Result<RemovalPermit, Status> {
        let removal_permit = self.node.consensus.removal_permit(call.deadline).await;
        removal_permit.map_err(unavailable)
    }

    /// Proposes a command, like `propose`. If `validate_only` is set, proposes nothing: applies the command to a
    /// private copy of the State, and returns the result or the refusal.
    pub(super) async fn propose_or_dry_run(
        &self,
        call: &AdmittedCall,
        permit: Permit,
        intent: Intent,
        validate_only: bool,
    ) -> Result<ProposalOutcome, Status> {
        if !validate_only {
            return self.propose(call, permit, intent).await;
        }
        let reading = self.read(call, ReadConsistency::Linearizable).await?;
        self.dry_run_on(&reading.state, call, permit, intent).await
    }

    /// Applies a command to a copy of `before`, and adds its consequences to the call's review.
    pub(super) async fn dry_run_on(
        &self,
        before: &State,
        call: &AdmittedCall,
        mut permit: Permit,
        intent: Intent,
    ) -> Result<ProposalOutcome, Status> {
        // A dry run says whether the change needs an approval, but does not request one.
        let need = permit.check_intent(before, call.rpc, &intent)?;
        if call.approval.is_some() {
            self.check_policies(call, &mut permit.clone(), &intent).await?;
        }
        let review = v1::Review {
            approval_policy: need.map(|need| need.policy.to_string()).unwrap_or_default(),
            ..v1::Review::new(intent.consequences(), &call.accepted)
        };
        let (state, applied) = policy::dry_run(permit, intent, before);
        let answer = applied.outcome.map_err(|refusal| refused(call, &refusal, &state))?;
        call.review.add(review);
        let published = PublishedState { state, applied_index: 0 };
        Ok(ProposalOutcome { answer, revision: applied.revision, state: StateView(Arc::new(published)) })
    }

    /// The current liveness of agents. A follower gets it from the leader.
    pub(super) fn liveness(&self) -> BoxFuture<'_, LivenessView> {
        Box::pin(async move {
            let liveness = self.node.liveness.read().await;
            let state = self.state();
            LivenessView { now: controllers::now(&state), state, liveness }
        })
    }

    /// Forwards an agent's heartbeat to the leader, and returns whether the leader received it.
    pub(super) async fn record_heartbeat(&self, beat: AgentHeartbeat) -> bool {
        self.node.liveness.report(beat).await
    }

    /// Looks up an operation, first in State and then in the archive.
    pub(super) async fn find_operation(
        &self,
        state: &State,
        id: &OperationId,
    ) -> Result<Option<Operation>, Status> {
        if let Some(operation) = state.operations.get(id) {
            return Ok(Some(Operation::clone(operation)));
        }
        let (archive, id) = (self.node.archive.clone(), id.clone());
        self.archived(move || archive.operation(&id)).await
    }

    /// Reads the archive on a blocking thread, so that request threads stay free.
    pub(super) async fn archived<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, Status> {
        let result = tokio::task::spawn_blocking(read).await;
        let result = result.map_err(|error| status::internal("reading the archive", &error))?;
        result.map_err(|error| match error {
            error if error.passes() => {
                error::retry(Reason::ArchiveIncomplete, error.to_string(), ARCHIVE_PAUSE)
            }
            other => status::internal("reading the archive", &other),
        })
    }

    /// Hashes `state` or a newer State. Returns the State that was hashed, and its hash.
    pub(super) async fn hash(
        &self,
        state: &StateView,
        content_only: bool,
    ) -> Result<(Arc<PublishedState>, [u8; 32]), Status> {
        let hashes = match content_only {
            true => &self.content_hashes,
            false => &self.hashes,
        };
        let known = hashes.of(&state.0, || self.node.consensus.published());
        let known = known.await.map_err(|error| status::internal("hashing the state", &error))?;
        Ok((known.of, known.hash))
    }

    pub(super) fn node_id(&self) -> NodeId {
        self.node.node_id
    }
}

fn unavailable(error: Unavailable) -> Status {
    match error {
        Unavailable::NoLeader => status::no_leader(),
        Unavailable::NotCaughtUp { .. } => status::behind(error.to_string()),
        Unavailable::Broken(_) => status::internal("querying Raft", &error),
    }
}
