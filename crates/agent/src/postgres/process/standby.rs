//! Starts and kills the postmaster of a group with standbys, where it never starts as a primary.

use std::path::PathBuf;
use std::sync::atomic::Ordering;

use super::postmaster::Phase;
use crate::guard;
use crate::postgres::{Error, Instance};

const NO_LISTENER: &str = "--listen_addresses=";
/// Replay then stops before the first commit that it had not replayed, for longer than any pause has to be put back.
const HOLD_REPLAY: &str = "--recovery_min_apply_delay=24d";

/// Whether a standby accepts TCP connections. Its Unix socket is always there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listener {
    On,
    Off,
    /// For a standby whose replay was paused, which a restart would resume.
    OffAndReplayHeld,
}

impl Instance {
    /// How the last postmaster was started, also by an earlier run of the agent.
    pub(crate) fn listener(&self) -> Listener {
        let options = std::fs::read_to_string(self.inner.settings.data_dir.join("postmaster.opts"));
        let options = options.unwrap_or_default();
        match (options.contains(NO_LISTENER), options.contains(HOLD_REPLAY)) {
            (false, _) => Listener::On,
            (true, false) => Listener::Off,
            (true, true) => Listener::OffAndReplayHeld,
        }
    }

    fn standby_signal(&self) -> PathBuf {
        self.inner.settings.data_dir.join("standby.signal")
    }

    /// A promotion removes the file.
    pub(crate) fn has_standby_signal(&self) -> bool {
        self.standby_signal().exists()
    }

    pub(crate) fn write_standby_signal(&self) -> std::io::Result<()> {
        match self.has_standby_signal() {
            true => Ok(()),
            false => self.inner.owner.file(&self.standby_signal(), b""),
        }
    }

    /// Whether a postmaster exists, in whatever state.
    pub(crate) fn has_postmaster(&self) -> bool {
        self.postmaster().is_some() || !self.has_ended()
    }

    /// Whether the agent is shutting down.
    pub(crate) fn is_stopping(&self) -> bool {
        self.inner.stopping.load(Ordering::SeqCst)
    }

    /// Whether the postmaster has begun to shut down.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.status().as_deref() == Some("stopping")
    }

    /// Starts PostgreSQL as a standby if it is down and the backoff allows. Does not wait for it; call it repeatedly.
    pub(crate) async fn keep_standby_running(&self, listener: Listener) -> Result<(), Error> {
        if self.has_postmaster() || self.is_stopping() {
            self.note_if_ready();
            return Ok(());
        }
        self.note_exit().await;
        if !self.is_start_due() {
            return Ok(());
        }
        // The children of a killed postmaster hold its shared memory.
        guard::kill_postgres(&self.inner.settings.data_dir).await?;
        self.write_standby_signal()?;
        let raised = self.limits_to_raise(&self.control_file().await?);
        let listening: &[&str] = match listener {
            Listener::On => &[],
            Listener::Off => &[NO_LISTENER],
            Listener::OffAndReplayHeld => &[NO_LISTENER, HOLD_REPLAY],
        };
        let options = raised
            .iter()
            .map(|limit| format!("--{}={}", limit.name, limit.needed))
            .chain(listening.iter().map(|option| (*option).to_owned()));
        self.prepare_start();
        if !self.is_stopping() && self.start_if_due(&options.collect::<Vec<_>>())? {
            self.inner.starts.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Records a start that has succeeded, or a postmaster that was adopted.
    pub(crate) fn note_if_ready(&self) {
        if !self.is_running()
            && self.is_ready()
            && let Some(pid) = self.postmaster()
        {
            self.note_running(pid.as_raw_nonzero().get());
            self.settle_start();
        }
    }

    /// An immediate shutdown, which acknowledges no waiting commit. Returns when no process is left.
    pub(crate) async fn kill(&self) -> Result<(), Error> {
        self.inner.restarts.lock().phase = Phase::Down;
        let is_starting = self.postmaster().is_none();
        // One that was only just spawned is not in the data directory yet, where the others are looked for.
        if let Some(child) = self.inner.child.lock().as_mut().filter(|_| is_starting) {
            let _ = child.start_kill();
        }
        Ok(guard::kill_postgres(&self.inner.settings.data_dir).await?)
    }
}
