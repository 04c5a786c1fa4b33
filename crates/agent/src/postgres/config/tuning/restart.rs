//! Replaces the postmaster, on request or after an update, in the way that this member's role needs.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::info;

use crate::postgres::{Error, Instance, Mode};

const POLL: Duration = Duration::from_millis(50);
const HANDOFF_MAX: Duration = Duration::from_secs(120);
/// How long a standby waits to replay its primary's lowered limits. The primary may have others for good.
const LIMITS_WAIT_MAX: Duration = Duration::from_secs(10);

impl Instance {
    /// Restarts PostgreSQL if it still runs from replaced files, or with too low a `wal_level` for streams. Safe to repeat.
    pub(super) async fn restart_for_update(&self) -> Result<(), Error> {
        let _guard = self.inner.lifecycle_lock.lock().await;
        if self.is_stopping() || self.mode() == Mode::Closed {
            return Ok(());
        }
        if self.has_new_programs().await {
            info!("restarting PostgreSQL, because its programs were replaced");
        } else if self.awaits_logical_wal().await? {
            info!("restarting PostgreSQL, because change streams need wal_level = logical");
        } else {
            return Ok(());
        }
        // The registry switches over instead, if a standby can take over.
        self.end_postmaster(self.leads_standbys()).await?;
        self.bring_up().await
    }

    /// Ends the postmaster for a restart that a person asked for.
    pub(super) async fn end_postmaster_on_request(&self) -> Result<(), Error> {
        if self.mode() == Mode::Standby {
            let replayed = async {
                while self.limits_to_lower().await.is_ok_and(|names| !names.is_empty()) {
                    sleep(POLL * 5).await;
                }
            };
            let _ = timeout(LIMITS_WAIT_MAX, replayed).await;
        }
        let in_place = self.leads_standbys() && !self.limits_to_lower().await?.is_empty();
        self.end_postmaster(in_place).await
    }

    /// The limits whose value in `pg_control` is higher than the configured one.
    pub(super) async fn limits_to_lower(&self) -> Result<Vec<&'static str>, Error> {
        let limits = self.limits_to_raise(&self.control_file().await?);
        Ok(limits.iter().map(|limit| limit.name).collect())
    }

    pub(super) fn leads_standbys(&self) -> bool {
        self.has_standbys() && self.mode() == Mode::Primary
    }

    async fn end_postmaster(&self, in_place: bool) -> Result<(), Error> {
        // Clients wait for the shutdown's checkpoint, and this leaves it little to write. It is only an optimisation.
        let _ = sqlx::raw_sql("CHECKPOINT").execute(self).await;
        if !in_place {
            self.drain_streams().await;
            return self.shut_down().await;
        }
        // Replication does it, which would otherwise take the shutdown for the primary's end.
        let (running, request) = (self.postmaster_identity(), &self.inner.tuning.in_place_request);
        request.send_replace(true);
        let ended = async {
            while self.postmaster_identity() == running {
                sleep(POLL).await;
            }
        };
        let ended = timeout(HANDOFF_MAX, ended).await;
        request.send_replace(false);
        ended.map_err(|_| Error::retry("STOP", "PostgreSQL did not stop in time"))
    }

    /// Has replication drain the change streams, if another member will take over.
    async fn drain_streams(&self) {
        if self.leads_standbys() && !self.logical_slots_on_disk().is_empty() {
            let request = &self.streams().drain_request;
            request.send_replace(true);
            let mut answer = request.subscribe();
            // Without the drain, they have a gap.
            let _ = timeout(HANDOFF_MAX, answer.wait_for(|is_requested| !*is_requested)).await;
            request.send_replace(false);
        }
    }

    /// Returns when the primary is to restart and stay the primary.
    pub(crate) async fn take_in_place_request(&self) {
        let request = &self.inner.tuning.in_place_request;
        // The sender lives as long as `self`.
        let _ = request.subscribe().wait_for(|is_requested| *is_requested).await;
        request.send_replace(false);
    }
}
