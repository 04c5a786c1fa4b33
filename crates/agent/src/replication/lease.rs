//! The primary's lease, which the registry and the standbys renew and the guard process enforces.

use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_domain::replication::LEASE_MS;
use tokio::sync::{OnceCell, watch};
use tracing::warn;

use super::Status;
use crate::guard::{self, Guard};
use crate::mutant;
use crate::postgres::Error;

const LEASE: Duration = Duration::from_millis(LEASE_MS);

pub(super) struct Lease {
    /// The agent's data directory and PostgreSQL's.
    folders: (PathBuf, PathBuf),
    guard: OnceCell<Guard>,
    state: Mutex<State>,
    status: watch::Sender<Status>,
}

#[derive(Default)]
struct State {
    /// On the clock of `guard::now`.
    deadline: Duration,
    is_enforced: bool,
}

impl Lease {
    pub(super) fn new(folders: (PathBuf, PathBuf), status: watch::Sender<Status>) -> Lease {
        Lease {
            folders,
            guard: OnceCell::new(),
            state: Mutex::default(),
            status,
        }
    }

    /// Starts the guard process, or finds the one that an earlier agent started.
    pub(super) async fn guard(&self) -> Result<&Guard, Error> {
        let start = async || Guard::start(&self.folders.0, &self.folders.1);
        let guard = self.guard.get_or_try_init(start).await;
        guard.map_err(|error| Error::retry("GUARD", format!("the guard process cannot be started: {error}")))
    }

    /// Takes over the lease of a primary that was running before this agent started. If no deadline was left behind,
    /// the primary gets the length of one lease to obtain one.
    pub(super) async fn inherit(&self) -> Result<(), Error> {
        let inherited = self.guard().await?.deadline();
        let mut state = self.state.lock();
        state.deadline = state.deadline.max(inherited.unwrap_or(guard::now() + LEASE));
        Ok(())
    }

    /// Records a renewal that began at `start` and has succeeded.
    pub(super) fn renew(&self, start: Duration) {
        let mut state = self.state.lock();
        if start + LEASE <= state.deadline {
            return;
        }
        state.deadline = start + LEASE;
        if let Some(guard) = self.guard.get().filter(|_| state.is_enforced)
            && let Err(error) = guard.arm(state.deadline)
        {
            warn!(%error, "the guard was not given the renewed lease");
        }
        self.publish(&state);
    }

    /// From now on, PostgreSQL is stopped when the lease runs out.
    pub(super) async fn enforce(&self) -> Result<(), Error> {
        if mutant::is_active(mutant::IGNORE_LEASE) {
            return Ok(());
        }
        let guard = self.guard().await?;
        let mut state = self.state.lock();
        guard.arm(state.deadline)?;
        state.is_enforced = true;
        self.publish(&state);
        Ok(())
    }

    /// From now on, PostgreSQL needs no lease.
    pub(super) fn release(&self) -> Result<(), Error> {
        let mut state = self.state.lock();
        if let Some(guard) = self.guard.get() {
            guard.disarm()?;
        }
        state.is_enforced = false;
        self.publish(&state);
        Ok(())
    }

    pub(super) fn has_run_out(&self) -> bool {
        let state = self.state.lock();
        state.is_enforced && guard::now() + guard::QUIT_BEFORE >= state.deadline
    }

    fn publish(&self, state: &State) {
        let deadline = state.is_enforced.then_some(state.deadline);
        self.status.send_modify(|status| status.lease_deadline = deadline);
    }
}
