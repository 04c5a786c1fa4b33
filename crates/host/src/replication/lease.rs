//! The primary's lease. The registry and the standbys renew the lease, and the guard process enforces it.

use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_database::Error;
use reeve_database::mutant;
use reeve_domain::group::replication::LEASE_MS;
use reeve_domain::group::replication::lease::CHOICES_MS;
use tokio::sync::{OnceCell, watch};
use tracing::warn;

use super::Status;
use crate::guard::{self, Guard};

const DEFAULT: Duration = Duration::from_millis(LEASE_MS);
/// How many renewal attempts fit into one lease. If they all fail, the guard stops PostgreSQL.
const RENEWALS: u32 = 5;

pub(super) struct Lease {
    /// The data directories of the agent and of PostgreSQL.
    folders: (PathBuf, PathBuf),
    guard: OnceCell<Guard>,
    state: Mutex<State>,
    status: watch::Sender<Status>,
}

struct State {
    /// When the lease expires, measured on the clock of `guard::now`.
    deadline: Duration,
    /// The lease length that the next renewal will use. `last_length` is the length from which the current deadline
    /// was computed.
    length: Duration,
    last_length: Duration,
    is_enforced: bool,
}

impl Lease {
    pub(super) fn new(folders: (PathBuf, PathBuf), status: watch::Sender<Status>) -> Lease {
        Lease {
            folders,
            guard: OnceCell::new(),
            state: Mutex::new(State {
                deadline: Duration::ZERO,
                length: DEFAULT,
                last_length: DEFAULT,
                is_enforced: false,
            }),
            status,
        }
    }

    /// Sets the lease length. It takes effect with the next renewal that extends the deadline.
    pub(super) fn set_length(&self, ms: u64) {
        let chosen = CHOICES_MS.contains(&ms).then(|| Duration::from_millis(ms));
        self.state.lock().length = chosen.unwrap_or(DEFAULT);
    }

    /// The lease expires at most this long after the last renewal.
    pub(super) fn longest_ms(&self) -> u64 {
        let state = self.state.lock();
        state.length.max(state.last_length).as_millis() as u64
    }

    /// The time between two renewals.
    pub(super) fn period(&self) -> Duration {
        let state = self.state.lock();
        (state.length.min(state.last_length) - guard::QUIT_BEFORE) / RENEWALS
    }

    /// Starts the guard process, or finds the guard that an earlier agent process started.
    pub(super) async fn guard(&self) -> Result<&Guard, Error> {
        let start = async || Guard::start(&self.folders.0, &self.folders.1);
        let guard = self.guard.get_or_try_init(start).await;
        guard.map_err(|error| Error::retry("GUARD", format!("the guard process cannot be started: {error}")))
    }

    /// Takes over the lease of a primary that was running before this agent process started. If the previous agent
    /// process left no deadline, the lease starts now and has its full length.
    pub(super) async fn inherit(&self) -> Result<(), Error> {
        let inherited = self.guard().await?.deadline();
        let mut state = self.state.lock();
        state.deadline = state.deadline.max(inherited.unwrap_or(guard::now() + state.length));
        Ok(())
    }

    /// Records a renewal that began at `start` and has succeeded.
    pub(super) fn renew(&self, start: Duration) {
        let mut state = self.state.lock();
        let length = state.length;
        if start + length <= state.deadline {
            return;
        }
        (state.deadline, state.last_length) = (start + length, length);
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
        state.last_length = state.last_length.max(state.length);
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

#[cfg(test)]
mod tests {
    use reeve_domain::group::replication::RENEW_EVERY_MS;

    use super::*;

    #[test]
    fn a_shortened_lease_is_reported_only_once_a_renewal_extends_the_old_deadline() {
        let lease = Lease::new(Default::default(), watch::Sender::default());
        let seen = || (lease.longest_ms(), lease.period().as_millis() as u64);
        let renew = |ms| lease.renew(Duration::from_millis(ms));
        renew(0);
        assert_eq!(seen(), (LEASE_MS, RENEW_EVERY_MS));
        lease.set_length(1_000);
        renew(1_900);
        assert_eq!(seen(), (LEASE_MS, 100));
        renew(2_100);
        assert_eq!(seen(), (1_000, 100));
        // Renewals stay frequent until the deadline of the short lease has been extended.
        lease.set_length(0);
        assert_eq!(seen(), (LEASE_MS, 100));
        renew(2_200);
        assert_eq!(seen(), (LEASE_MS, RENEW_EVERY_MS));
    }
}
