//! Improves the error message of a call that timed out because the registry has lost its quorum.

use std::time::Duration;

use reeve_client::v1::ErrorReason;

use super::node_status::{self, ClusterView};
use crate::failure::{Exit, Failure};
use crate::session::Session;

/// This timeout is short, because the command has already timed out once, and every node may be down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// If the cluster has no leader, turns a timeout into a `NO_LEADER` failure that lists the unreachable nodes.
///
/// A node without a leader keeps a call waiting until the call's deadline, so the caller sees only a timeout. To find
/// the cause, this function asks each node for its status.
pub async fn explain(failure: Failure, session: &Session) -> Failure {
    let is_unanswered =
        failure.exit == Exit::Unavailable && matches!(failure.reason, None | Some(ErrorReason::NoLeader));
    if !is_unanswered {
        return failure;
    }
    let is_explainable =
        |picture: &ClusterView| picture.leader().is_none() && picture.unchecked_voters() == 0;
    let Some(picture) = picture(session).await.filter(is_explainable) else {
        return failure;
    };
    let down = picture.voters().filter(|node| picture.response(node.id).is_none());
    let down: Vec<String> = down.map(|node| format!("node {} ({})", node.id, node.api_address)).collect();
    let (why, fix) = match down.len() {
        0 => (
            "all nodes answer, but none is in contact with a majority".to_owned(),
            "check the network between the nodes; `reeve cluster status` shows what each one sees",
        ),
        count => (
            format!("{count} of {} nodes do not answer: {}", picture.voters().count(), down.join(", ")),
            "start those nodes; `reeve cluster status` shows them",
        ),
    };
    let mut explained = Failure::new(Exit::Unavailable, "the registry has no leader", why).fix(fix);
    explained.reason = Some(ErrorReason::NoLeader);
    // If the original message names the action that failed, keep it as context. The generic message for `Unavailable`
    // names no action, so it is dropped.
    let without_context = Failure::from(tonic::Status::unavailable(""));
    match failure.what == without_context.what {
        true => explained,
        false => explained.doing(failure.what),
    }
}

async fn picture(session: &Session) -> Option<ClusterView> {
    let mut probe = tonic::Request::new(node_status::stale());
    probe.set_timeout(PROBE_TIMEOUT);
    session.api().ok()?.cluster().get_cluster(probe).await.ok()?;
    ClusterView::fetch(session).await.ok()
}
