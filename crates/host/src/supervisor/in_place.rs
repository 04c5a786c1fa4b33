//! Restarts the primary of a group with standbys. The server remains the primary, and there is no election.
//!
//! Normally every member starts as a standby, even the future primary. A standby's limits, such as `max_connections`,
//! must be at least as high as the limits recorded in the WAL that it replays. So a limit can only be lowered by this
//! kind of restart, which starts PostgreSQL directly as a primary.

use std::sync::atomic::Ordering;
use std::time::Duration;

use reeve_database::Error;
use tokio::time::{sleep, timeout};

use super::Supervisor;

const POLL: Duration = Duration::from_millis(20);
const START_MAX: Duration = Duration::from_secs(60);

impl Supervisor {
    /// Restarts the primary, and gives up as soon as `has_lease` returns false.
    /// After an error the caller must kill any remaining processes.
    pub(crate) async fn restart_as_primary(&self, has_lease: impl Fn() -> bool) -> Result<(), Error> {
        let failed = |why: &str| Error::retry("START", format!("PostgreSQL did not restart: {why}"));
        self.postmaster.shut_down().await?;
        let start = async {
            while self.postmaster.exists() {
                sleep(POLL).await;
            }
            // Require a clean shutdown. Crash recovery could make commits visible that no standby has received.
            let is_clean = self.installation.control_file().await?.shutdown_lsn().is_some();
            if !is_clean || self.postmaster.is_stopping() || !has_lease() {
                return Err(failed("its shutdown was interrupted"));
            }
            self.tuning.prepare_start();
            self.postmaster.start_if_due(&[])?;
            self.postmaster.starts.fetch_add(1, Ordering::Relaxed);
            while !self.postmaster.is_ready() {
                if !self.postmaster.exists() || !has_lease() {
                    return Err(failed("it has exited, or its lease has expired"));
                }
                sleep(POLL).await;
            }
            self.postmaster.note_if_ready();
            Ok::<(), Error>(())
        };
        timeout(START_MAX, start).await.unwrap_or_else(|_| Err(failed("it took too long")))
    }
}
