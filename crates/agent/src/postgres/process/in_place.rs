//! Restarts the primary of a group with standbys as the primary, without an election.
//!
//! Only that can lower a limit such as `max_connections`: a standby needs at least the value in the WAL that it replays.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::postgres::{Error, Instance};

const POLL: Duration = Duration::from_millis(20);
const START_MAX: Duration = Duration::from_secs(60);

impl Instance {
    /// `has_lease` must hold for as long as it runs. After an error the caller must kill what is left.
    pub(crate) async fn restart_as_primary(&self, has_lease: impl Fn() -> bool) -> Result<(), Error> {
        let failed = |why: &str| Error::retry("START", format!("PostgreSQL did not restart: {why}"));
        self.shut_down().await?;
        let start = async {
            while self.has_postmaster() {
                sleep(POLL).await;
            }
            // Crash recovery could show commits that no standby has.
            let is_clean = self.control_file().await?.shutdown_lsn().is_some();
            if !is_clean || self.is_stopping() || !has_lease() {
                return Err(failed("its shutdown was interrupted"));
            }
            self.prepare_start();
            self.start_if_due(&[])?;
            self.inner.starts.fetch_add(1, Ordering::Relaxed);
            while !self.is_ready() {
                if !self.has_postmaster() || !has_lease() {
                    return Err(failed("it has exited, or its lease has expired"));
                }
                sleep(POLL).await;
            }
            self.note_if_ready();
            Ok::<(), Error>(())
        };
        timeout(START_MAX, start)
            .await
            .unwrap_or_else(|_| Err(failed("it took too long")))
    }
}
