//! Raises the cluster version once every registry node runs a binary that supports the next version. Stops this
//! node if another one is too old for it.

use std::time::Duration;

use reeve_domain::Command;
use reeve_domain::cluster::version::plan::{Reason, VersionDecision, plan};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::rounds::{NodeRole, Rounds};
use crate::{NodeContext, policy};

const EVERY: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(node: NodeContext, stop: CancellationToken) {
    let mut rounds = Rounds::every(EVERY, &node, &stop);
    let mut waits = None;
    while let Some(role) = rounds.next().await {
        node.consensus.stop_if_a_peer_is_too_old();
        match role {
            NodeRole::Leader => round(&node, &mut waits).await,
            NodeRole::Follower => waits = None,
        }
    }
}

/// Raises the version if possible, and otherwise logs the reason. `waits` holds the last logged reason, so that the
/// same reason is not logged in every round.
async fn round(node: &NodeContext, waits: &mut Option<Reason>) {
    let published = node.consensus.published();
    let command = match plan(&published.state, &node.consensus.recent_versions()) {
        VersionDecision::Current => return,
        VersionDecision::Wait(reason) if waits.as_ref() == Some(&reason) => return,
        VersionDecision::Wait(reason) => {
            info!(%reason, "the cluster version cannot be raised yet");
            *waits = Some(reason);
            return;
        }
        VersionDecision::Raise(command) => command,
    };
    let permit = match policy::for_controller(&node.consensus).await {
        Ok(permit) => permit,
        Err(error) => return warn!(%error, "leadership is not confirmed; the cluster version is not raised"),
    };
    info!(to = command.to, from = published.state.cluster.version, "raising the cluster version");
    match policy::propose(node, permit, Command::RaiseVersion(command), TIMEOUT).await {
        Ok(committed) => {
            if let Err(refusal) = committed.outcome {
                warn!(%refusal, "the cluster version was not raised; it will be evaluated again");
            }
        }
        Err(error) => warn!(%error, "the cluster version was not raised; retrying"),
    }
}
