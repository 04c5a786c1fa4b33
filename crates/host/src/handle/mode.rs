//! Changes the instance's mode, and runs work only while it is the primary.

use reeve_database::Error;
use tokio::sync::watch;
use tracing::info;

use super::Host;
use crate::members::MemberSettings;
use crate::mode::Mode;

impl Host {
    pub fn mode(&self) -> Mode {
        self.hba.mode()
    }

    /// A receiver that is notified only when the mode changes.
    pub fn watch_mode(&self) -> watch::Receiver<Mode> {
        self.hba.mode.subscribe()
    }

    /// Changes the mode and rewrites `pg_hba.conf`. If PostgreSQL is running, it reloads the file. The call is safe to
    /// repeat, and must be repeated after an error.
    ///
    /// PostgreSQL needs to be up only for a change to `Mode::Primary`. Before that change, the caller must await
    /// `Admission::wait_for` to get the current allowlists from the registry. Once the instance is the primary, the
    /// agent no longer copies allowlists from the registry, and only operations' steps change them.
    pub async fn set_mode(&self, mode: Mode) -> Result<(), Error> {
        if mode == Mode::Primary && (self.mode() != mode || self.hba.follows_registry()) {
            self.refresh_adopted().await?;
            self.desired_logins.take_from_catalog(&self.server).await?;
        }
        let before = self.mode();
        let written = self.hba.switch_mode(mode);
        if before != self.mode() {
            info!(?mode, "the instance has changed its mode");
        }
        if mode == Mode::Closed {
            self.postmaster.end_tenant_sessions().await;
        }
        written
    }

    /// Runs `work` while the instance is the primary. Returns `None` if it is not the primary, or stops being the
    /// primary before `work` ends.
    pub async fn while_primary<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut mode = self.watch_mode();
        if *mode.borrow_and_update() != Mode::Primary {
            return None;
        }
        tokio::select! {
            biased;
            _ = mode.changed() => None,
            done = work => Some(done),
        }
    }

    /// Returns once the instance is the primary.
    pub async fn wait_until_primary(&self) {
        // `wait_for` cannot fail, because the channel's sender lives as long as `self`.
        let _ = self.watch_mode().wait_for(|mode| *mode == Mode::Primary).await;
    }

    /// Sets the initial member settings and mode, and rewrites every generated file unless the data directory is
    /// incomplete. Call this once, when the agent starts.
    pub(crate) async fn assume(
        &self,
        settings: MemberSettings,
        mode: Mode,
        is_complete: bool,
    ) -> Result<(), Error> {
        *self.members.settings.lock() = settings;
        if mode != self.mode() {
            self.set_mode(mode).await?;
        }
        if is_complete && self.installation.has_data() {
            self.config_files.configure()?;
            let _ = self.postmaster.signal_reload();
        }
        Ok(())
    }

    pub(crate) fn leads_standbys(&self) -> bool {
        self.members.has_standbys() && self.mode() == Mode::Primary
    }
}
