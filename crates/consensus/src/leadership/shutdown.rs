//! Graceful shutdown: finishes any membership change, then transfers leadership.

use std::time::Duration;

use futures::future::BoxFuture;

use crate::Consensus;
use crate::membership::voter_sets;
use crate::runtime::time;

/// How long shutdown waits for a membership change to finish. A change needs at most two commits.
const CHANGE_MAX: Duration = Duration::from_secs(5);

impl Consensus {
    /// Finishes any membership change and transfers leadership. The node continues to vote and replicate.
    pub fn leave(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.0.shutdown.cancel();
            self.end_change().await;
            self.hand_over().await;
        })
    }

    /// Calls `leave`, then stops Raft and closes the peers' streams.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.leave().await;
            self.0.stop.cancel();
            if let Err(error) = self.0.raft.shutdown().await {
                tracing::warn!(%error, "Raft did not stop cleanly");
            }
            if let Err(error) = (self.0.save_mark)() {
                tracing::warn!(%error, "the durable watermark was not written");
            }
            if let Err(error) = self.others().save() {
                tracing::warn!(%error, "the log positions of the other nodes were not saved");
            }
        })
    }

    /// Waits for a membership change to commit. Until then, the cluster may need a majority of both the old and the new
    /// voters. Stopping this node during the change could therefore block all writes until the node restarts.
    async fn end_change(&self) {
        let wait = self.0.raft.wait(Some(CHANGE_MAX));
        let finished =
            wait.metrics(|metrics| voter_sets(metrics).len() <= 1, "a membership change to finish");
        if let Err(error) = finished.await {
            tracing::warn!(%error, "a membership change is left unfinished");
        }
    }

    async fn hand_over(&self) {
        if !self.is_leader() {
            return;
        }
        // Wait up to one election timeout for a transfer target: a voter may be only briefly unresponsive or out of
        // disk space.
        let one_election = Duration::from_millis(self.0.settings.timing.election_max_ms);
        self.until(one_election, || self.is_alone() || self.transfer_target().is_some()).await;
        let Some(target) = self.transfer_target() else {
            return;
        };
        if let Err(error) = self.transfer_leader(target).await {
            tracing::warn!(%error, "leadership was not transferred");
            return;
        }
        let (mut leadership, me) = (self.leadership(), self.node_id());
        let handed = leadership.wait_for(|now| now.leader.is_some_and(|leader| leader != me));
        let limit = Duration::from_millis(2 * self.0.settings.timing.election_max_ms);
        if !matches!(time::timeout(limit, handed).await, Ok(Ok(_))) {
            tracing::warn!("leadership was not transferred in time");
        }
    }

    /// Whether shutdown has begun. The node then starts no new membership change.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.0.shutdown.is_cancelled()
    }
}
