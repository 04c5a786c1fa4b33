//! Whom an instance serves, and whether the agent may change it.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, info};

use super::sessions::process_title::ProcessTitle;
use super::sessions::terminate;
use super::{Error, Instance};

const POLL: Duration = Duration::from_millis(2);
/// A session that remains after this has been signalled, and runs no further statement.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(300);

/// What an instance is used for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Tenants read and write. Steps, checks and repairs run.
    #[default]
    Primary,
    /// Tenants read.
    Standby,
    /// PostgreSQL refuses all tenants.
    Closed,
}

impl Instance {
    pub fn mode(&self) -> Mode {
        *self.inner.hba_rules.mode.borrow()
    }

    /// Changes only when the mode does.
    pub fn watch_mode(&self) -> watch::Receiver<Mode> {
        self.inner.hba_rules.mode.subscribe()
    }

    /// Rewrites `pg_hba.conf`, and has PostgreSQL reload it if it runs. Safe to repeat; repeat it after an error.
    ///
    /// Only becoming the primary needs PostgreSQL to answer. Before that, await [`Admission::wait_for`]: from then on,
    /// only steps change tenants' allowlists here.
    ///
    /// [`Admission::wait_for`]: crate::admission::Admission::wait_for
    pub async fn set_mode(&self, mode: Mode) -> Result<(), Error> {
        if mode == Mode::Primary && (self.mode() != mode || self.inner.hba_rules.follows_registry()) {
            self.take_logins_from_catalog().await?;
        }
        let before = self.mode();
        let written = self.switch_hba(mode);
        if before != self.mode() {
            info!(?mode, "the instance has changed its mode");
        }
        if mode == Mode::Closed {
            self.end_tenant_sessions().await;
        }
        written
    }

    /// Runs `work` until it ends, or the instance stops being the primary. `None`: it is not the primary, or was not
    /// throughout.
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
        // The sender lives as long as `self`.
        let _ = self.watch_mode().wait_for(|mode| *mode == Mode::Primary).await;
    }

    /// By signal, which also works when PostgreSQL accepts no connection.
    async fn end_tenant_sessions(&self) {
        // A dump on a standby can hold up its replay, and with it a failover.
        let must_end = |pid: &i32| ProcessTitle::of(*pid).is_some_and(|t| t.is_tenants() || t.is_dump());
        let mut sessions = self.children().unwrap_or_default();
        sessions.retain(must_end);
        for pid in &sessions {
            if let Err(error) = terminate::end(*pid) {
                debug!(pid, %error, "a session could not be signalled");
            }
        }
        let until = Instant::now() + CLOSE_TIMEOUT;
        while !sessions.is_empty() && Instant::now() < until {
            tokio::time::sleep(POLL).await;
            sessions.retain(must_end);
        }
    }
}
