//! Keeps operations from getting stuck. If an attempt to run a step times out, this controller ends the attempt. If a
//! queued operation is blocked only by operations that wait for unresponsive agents, this controller starts the queued
//! operation.
//!
//! In all other cases, an operation advances when an agent reports progress.

use std::time::Duration;

use reeve_domain::Command;
use reeve_domain::group::liveness::AGENT_SILENT_MS;
use reeve_domain::machine::operation::{self, plan_queue};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::rounds::Rounds;
use crate::{NodeContext, controllers, policy};

const EVERY: Duration = Duration::from_millis(250);
/// The timeout of a proposal. If a proposal times out, the next round plans again from the current State.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(node: NodeContext, stop: CancellationToken) {
    let mut rounds = Rounds::every(EVERY, &node, &stop);
    let mut led = LeaderTenure::default();
    while rounds.next_as_leader().await {
        round(&node, &mut led).await;
    }
}

/// When this node became the leader, and in which term. A new leader has no heartbeats yet, so it must wait before it
/// treats an agent as unresponsive.
#[derive(Default)]
struct LeaderTenure {
    term: u64,
    since: Option<Instant>,
}

impl LeaderTenure {
    fn for_long(&mut self, term: u64) -> bool {
        if self.term != term || self.since.is_none() {
            *self = LeaderTenure { term, since: Some(Instant::now()) };
        }
        let long = Duration::from_millis(AGENT_SILENT_MS);
        self.since.is_some_and(|since| since.elapsed() > long)
    }
}

async fn round(node: &NodeContext, led: &mut LeaderTenure) {
    let published = node.consensus.published();
    let state = &published.state;
    let (liveness, now) = (node.liveness.own(), controllers::now(state));
    let mut due: Vec<Command> = Vec::new();
    for timeout in operation::plan::plan(state, &liveness, now) {
        info!(operation = %timeout.operation, step = timeout.step, attempt = timeout.attempt, "a step's attempt timed out");
        due.push(Command::TimeoutStep(timeout));
    }
    if led.for_long(node.consensus.term()) {
        for begin in plan_queue::plan(state, &liveness, now) {
            info!(operation = %begin.operation, "starting a queued operation: the operations ahead of it wait for unresponsive agents");
            due.push(Command::BeginOperation(begin));
        }
    }
    if due.is_empty() {
        return;
    }
    // Confirm leadership first: a deposed leader may not know yet that it was replaced.
    let permit = match policy::for_controller(&node.consensus).await {
        Ok(permit) => permit,
        Err(error) => return warn!(%error, "leadership is not confirmed; operations are postponed"),
    };
    for command in due {
        if let Err(error) = policy::propose(node, permit.clone(), command, TIMEOUT).await {
            warn!(%error, "an operation's command was not committed; retrying");
        }
    }
}
