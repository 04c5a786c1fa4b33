//! Starts PostgreSQL as a standby. In a group with standbys, even the future primary starts this way.

use std::path::Path;
use std::sync::atomic::Ordering;

use reeve_database::Error;

use super::Supervisor;
use crate::guard;

const NO_LISTENER: &str = "--listen_addresses=";
/// An option that delays the replay of the next commit by 24 days. It is used when an operator has paused replay,
/// because a restart cancels the pause. The delay gives the agent time to pause replay again.
const HOLD_REPLAY: &str = "--recovery_min_apply_delay=24d";

/// Whether a standby accepts TCP connections. Its Unix socket is always there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listener {
    On,
    Off,
    /// Like `Off`, but also holds replay back. Used if replay was paused, because a plain restart would resume it.
    OffAndReplayHeld,
}

impl Supervisor {
    /// The listener setting of the last postmaster, even if an earlier agent process started that postmaster.
    pub(crate) fn listener(&self) -> Listener {
        let options = std::fs::read_to_string(self.installation.settings.data_dir.join("postmaster.opts"));
        let options = options.unwrap_or_default();
        match (options.contains(NO_LISTENER), options.contains(HOLD_REPLAY)) {
            (false, _) => Listener::On,
            (true, false) => Listener::Off,
            (true, true) => Listener::OffAndReplayHeld,
        }
    }

    /// Starts PostgreSQL as a standby if it is down and the backoff allows. Does not wait for it; call it repeatedly.
    ///
    /// `repair` is called with the data directory before each start, when none of PostgreSQL's processes is left.
    pub(crate) async fn keep_standby_running(
        &self,
        listener: Listener,
        repair: fn(&Path),
    ) -> Result<(), Error> {
        if self.postmaster.exists() || self.postmaster.is_stopping() {
            self.postmaster.note_if_ready();
            return Ok(());
        }
        self.note_exit().await;
        if !self.postmaster.is_start_due() {
            return Ok(());
        }
        // Kill any children left by a killed postmaster. They hold its shared memory, which would block the start.
        let data_dir = &self.installation.settings.data_dir;
        guard::kill_postgres(data_dir).await?;
        repair(data_dir);
        self.installation.write_standby_signal()?;
        let raised = self.tuning.limits_to_raise(&self.installation.control_file().await?);
        let listening: &[&str] = match listener {
            Listener::On => &[],
            Listener::Off => &[NO_LISTENER],
            Listener::OffAndReplayHeld => &[NO_LISTENER, HOLD_REPLAY],
        };
        let options = raised
            .iter()
            .map(|limit| format!("--{}={}", limit.name, limit.needed))
            .chain(listening.iter().map(|option| (*option).to_owned()));
        self.tuning.prepare_start();
        if !self.postmaster.is_stopping() && self.postmaster.start_if_due(&options.collect::<Vec<_>>())? {
            self.postmaster.starts.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }
}
