//! Detects group members that have stopped sending heartbeats, and marks these members as unresponsive in the `State`.
//! Runs on the leader only.

use std::time::Duration;

use reeve_domain::Command;
use reeve_domain::group::silence::{Detector, ROUND_MS, Report};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::rounds::Rounds;
use crate::{NodeContext, policy};

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(node: NodeContext, stop: CancellationToken) {
    let (mut term, mut detector) = (0, Detector::default());
    let mut rounds = Rounds::after_pause(Duration::from_millis(ROUND_MS), &node, &stop);
    while rounds.next_as_leader().await {
        let published = node.consensus.published();
        if term != node.consensus.term() {
            (term, detector) = (node.consensus.term(), Detector::default());
        }
        let Some(report) = detector.round(&published.state, &node.liveness.own()) else {
            continue;
        };
        info!(began = ?report.began, ended = ?report.ended, "members have stopped or resumed sending heartbeats");
        if let Err(error) = propose(&node, report).await {
            warn!(error, "the list of unresponsive members was not updated; the leader keeps trying");
        }
    }
}

async fn propose(node: &NodeContext, report: Report) -> Result<(), String> {
    let permit = policy::for_controller(&node.consensus).await;
    let permit = permit.map_err(|error| error.to_string())?;
    let committed = policy::propose(node, permit, Command::ReportSilence(report), PROPOSE_TIMEOUT).await;
    let outcome = committed.map_err(|error| error.to_string())?.outcome;
    outcome.map(drop).map_err(|refusal| refusal.to_string())
}
