//! Graceful shutdown: finishes any membership change, then transfers leadership.

use std::time::Duration;

use crate::Consensus;
use crate::runtime::time;

/// A change of the group takes two commits, so this is much.
const CHANGE_MAX: Duration = Duration::from_secs(5);

impl Consensus {
    /// Ends what was begun, and hands leadership over when this node leads. It votes and follows on.
    pub async fn leave(&self) {
        self.0.shutdown.cancel();
        self.end_change().await;
        self.hand_over().await;
    }

    /// Leaves, and stops: the streams of other nodes end.
    pub async fn shutdown(&self) {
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
    }

    /// Between its two steps a change needs a majority of the old voters and of the new ones. Whoever leaves then may
    /// take one of the two away, and nothing can be written until it is back.
    async fn end_change(&self) {
        let wait = self.0.raft.wait(Some(CHANGE_MAX));
        let uniform = wait.metrics(
            |metrics| metrics.membership_config.membership().get_joint_config().len() <= 1,
            "a membership change to finish",
        );
        if let Err(error) = uniform.await {
            tracing::warn!(%error, "a membership change is left unfinished");
        }
    }

    async fn hand_over(&self) {
        if !self.is_leader() {
            return;
        }
        // Whoever was silent for a moment, or had no room, may be fit in the next.
        let one_election = Duration::from_millis(self.0.settings.timing.election_max_ms);
        self.until(one_election, || {
            self.is_alone() || self.transfer_target().is_some()
        })
        .await;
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

    /// Whether this node begins no change of the group any more.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.0.shutdown.is_cancelled()
    }
}
