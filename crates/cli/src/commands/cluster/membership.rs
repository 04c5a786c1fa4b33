//! Helpers for the commands that change the cluster's members or its leader. They check that there is a leader before
//! the change, and wait for the change to take effect.

use std::time::Duration;

use reeve_client::v1;

use super::node_status::ClusterView;
use crate::failure::{Exit, Failure};
use crate::session::Session;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Fetches the cluster's state before a change, and fails if there is no leader.
pub async fn before(session: &Session) -> Result<ClusterView, Failure> {
    let picture = ClusterView::fetch(session).await?;
    if picture.leader().is_some() {
        return Ok(picture);
    }
    let failure = Failure::new(Exit::Unavailable, "there is no leader, so nothing was changed", "");
    Err(failure.fix("run `reeve cluster check`"))
}

/// Polls until the cluster has a leader and `is_so` returns a value.
pub async fn until<T>(
    session: &Session,
    what: &str,
    is_so: impl Fn(&v1::GetClusterResponse) -> Option<T>,
) -> Result<T, Failure> {
    let looking = async {
        loop {
            // Ignore errors. The call may have gone to the node that is leaving, and the next poll asks another node.
            if let Ok(picture) = ClusterView::fetch(session).await
                && let Some(found) = picture.leader().and_then(|_| is_so(&picture.best))
            {
                return found;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let back = "check `reeve cluster status`";
    tokio::select! {
        found = looking => Ok(found),
        () = tokio::time::sleep(session.wait_timeout()) => {
            let why = format!("timed out after {:?}", session.wait_timeout());
            Err(Failure::new(Exit::TimedOut, format!("stopped waiting for {what}"), why).fix(back))
        }
        _ = tokio::signal::ctrl_c() => {
            let why = "interrupted; the change continues in the background";
            Err(Failure::new(Exit::Interrupted, format!("stopped waiting for {what}"), why).fix(back))
        }
    }
}
