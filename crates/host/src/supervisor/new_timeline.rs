//! Restarts a group's only member on a new timeline, through an archive recovery that finds nothing to replay.

use std::sync::atomic::Ordering;
use std::{fs, io};

use reeve_database::Error;
use tokio::time::sleep;

use super::Supervisor;
use crate::postmaster::activity::Activity;
use crate::postmaster::{POLL_INTERVAL, START_IDLE_MAX};

/// PostgreSQL starts in archive recovery if this file exists, and removes the file when the recovery ends.
const SIGNAL: &str = "recovery.signal";
/// Without hot standby, PostgreSQL is ready only after the recovery has ended.
const SETTINGS: [&str; 3] = ["restore_command=false", "recovery_target_timeline=current", "hot_standby=off"];

impl Supervisor {
    /// Restarts PostgreSQL on the next timeline. As in any recovery, PostgreSQL empties unlogged tables.
    pub(crate) async fn begin_timeline(&self) -> Result<(), Error> {
        let _guard = self.lifecycle_lock.lock().await;
        if self.postmaster.is_stopping() {
            return Err(Error::retry("STOP", "the agent is stopping"));
        }
        self.postmaster.shut_down().await?;
        // The postmaster may run a moment longer than its pid file exists.
        self.postmaster.kill().await?;
        self.installation.write_owned(&self.installation.settings.data_dir.join(SIGNAL), b"")?;
        let recovered = self.recover().await;
        self.cancel_new_timeline()?;
        self.server.close_idle_sessions();
        recovered?;
        self.bring_up().await
    }

    async fn recover(&self) -> Result<(), Error> {
        let options: Vec<String> = SETTINGS.iter().flat_map(|one| ["-c", *one]).map(str::to_owned).collect();
        self.postmaster.forget_start_failures();
        self.tuning.prepare_start();
        self.postmaster.start_if_due(&options)?;
        self.postmaster.starts.fetch_add(1, Ordering::Relaxed);
        let mut activity = Activity::begin();
        while !self.postmaster.is_ready() {
            if !self.postmaster.exists() || activity.idle_for(&self.postmaster) >= START_IDLE_MAX {
                let why =
                    format!("PostgreSQL did not start on a new timeline: {}", self.installation.log_hint());
                return Err(Error::retry("START", why));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Removes the `recovery.signal` that an unfinished [`Supervisor::begin_timeline`] has left. That file would keep
    /// PostgreSQL from starting.
    pub(crate) fn cancel_new_timeline(&self) -> io::Result<()> {
        match fs::remove_file(self.installation.settings.data_dir.join(SIGNAL)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}
