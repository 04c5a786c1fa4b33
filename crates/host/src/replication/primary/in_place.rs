//! Restarts the primary's PostgreSQL in place, without a failover.
//!
//! The member goes on reporting itself as the primary, so the registry renews its lease and begins no election.

use std::sync::Arc;

use tracing::{info, warn};

use crate::replication::member::Member;

impl Member {
    /// Runs the primary, and restarts it in place on request. Returns the reason why PostgreSQL has exited or must be
    /// killed.
    pub(super) async fn serve_across_restarts(self: &Arc<Member>, mut is_new: bool) -> &'static str {
        loop {
            tokio::select! {
                why = self.serve(is_new) => return why,
                () = self.host.tuning().take_in_place_request() => {}
            }
            info!("restarting PostgreSQL as the primary");
            self.status.send_modify(|status| status.is_open = false);
            if let Err(error) = self.host.supervisor().restart_as_primary(|| !self.lease.has_run_out()).await
            {
                warn!(%error, "the restart failed");
                return "it did not restart";
            }
            is_new = false;
        }
    }
}
