//! The primary's lease. The registry and the standbys renew the lease, and the guard process enforces it.

use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_database::Error;
use reeve_database::mutant;
use reeve_domain::group::replication::LEASE_MS;
use reeve_domain::group::replication::lease::CHOICES_MS;
use tokio::sync::{OnceCell, watch};
use tokio::time::sleep;
use tracing::warn;

use super::Status;
use crate::guard::{self, Guard};

const DEFAULT: Duration = Duration::from_millis(LEASE_MS);
/// How many renewal attempts fit into a default or shorter lease. If they all fail, the guard stops PostgreSQL.
const RENEWALS: u32 = 5;
const POLL: Duration = Duration::from_millis(25);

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
    /// The lease length that the next renewal will use.
    length: Duration,
    /// At least the length from which the current deadline was computed.
    last_length: Duration,
    is_enforced: bool,
    /// PostgreSQL may finish its shutdown after the deadline.
    is_exempt: bool,
}

impl State {
    /// Whether PostgreSQL is stopped at the deadline.
    fn is_armed(&self) -> bool {
        self.is_enforced && !self.is_exempt
    }

    /// The deadline may come from a longer lease than the group has now. The registry must keep waiting for it.
    fn inherit(&mut self, deadline: Duration, now: Duration) {
        self.deadline = self.deadline.max(deadline);
        self.last_length = self.last_length.max(deadline.saturating_sub(now));
    }

    /// Whether three fifths of the lease have passed without a renewal.
    fn is_nearly_out(&self, now: Duration) -> bool {
        let reserve = (self.length.min(self.last_length) - guard::QUIT_BEFORE) * 2 / 5;
        self.is_enforced && now + guard::QUIT_BEFORE + reserve >= self.deadline
    }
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
                is_exempt: false,
            }),
            status,
        }
    }

    /// Sets the lease length. It takes effect with the next renewal that extends the deadline.
    pub(super) fn set_length(&self, ms: u64) {
        let chosen = if CHOICES_MS.contains(&ms) { Duration::from_millis(ms) } else { DEFAULT };
        let mut state = self.state.lock();
        // A standby goes on reporting the longer length. A restored registry may have no other record of it.
        if chosen < state.length {
            state.last_length = state.last_length.max(state.length);
        }
        state.length = chosen;
    }

    /// How much longer than the default the lease is. Every timeout that replaces a stalled primary grows by this much.
    pub(super) fn extra(&self) -> Duration {
        self.state.lock().length.saturating_sub(DEFAULT)
    }

    /// The lease expires at most this long after the last renewal.
    pub(super) fn longest_ms(&self) -> u64 {
        let state = self.state.lock();
        state.length.max(state.last_length).as_millis() as u64
    }

    /// The time between two renewals. A long lease is renewed as often as the default, so that nearly all of it is left
    /// when a stall begins.
    pub(super) fn period(&self) -> Duration {
        let state = self.state.lock();
        (state.length.min(state.last_length).min(DEFAULT) - guard::QUIT_BEFORE) / RENEWALS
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
        let (mut state, now) = (self.state.lock(), guard::now());
        let deadline = inherited.unwrap_or(now + state.length);
        state.inherit(deadline, now);
        Ok(())
    }

    /// Discards what is left of the lease from this member's last time as the primary. Call before a promotion. That
    /// lease may be longer than the one that the registry assumes for the new primary.
    pub(super) fn reset(&self) {
        let mut state = self.state.lock();
        (state.deadline, state.last_length) = (Duration::ZERO, state.length);
    }

    /// Records a renewal that began at `start` and has succeeded.
    pub(super) fn renew(&self, start: Duration) {
        let mut state = self.state.lock();
        let length = state.length;
        if start + length <= state.deadline {
            return;
        }
        (state.deadline, state.last_length) = (start + length, length);
        if let Some(guard) = self.guard.get().filter(|_| state.is_armed())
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
        if !state.is_exempt {
            guard.arm(state.deadline)?;
        }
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
        (state.is_enforced, state.is_exempt) = (false, false);
        state.last_length = state.last_length.max(state.length);
        self.publish(&state);
        Ok(())
    }

    /// Lets PostgreSQL finish its shutdown even if the lease expires. Call only when it has no client left and accepts
    /// no new one. Change streams still stop at the deadline.
    pub(super) fn exempt_shutdown(&self) -> Result<(), Error> {
        let mut state = self.state.lock();
        if let Some(guard) = self.guard.get() {
            guard.disarm()?;
        }
        state.is_exempt = true;
        Ok(())
    }

    pub(super) fn has_run_out(&self) -> bool {
        let state = self.state.lock();
        state.is_armed() && guard::now() + guard::QUIT_BEFORE >= state.deadline
    }

    /// Returns once renewals have failed for so long that the rest of the lease is needed to end the clients' sessions.
    pub(super) async fn wait_until_nearly_out(&self) {
        let is_nearly_out = || self.state.lock().is_nearly_out(guard::now());
        while !is_nearly_out() {
            sleep(POLL).await;
        }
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

    fn lease_of(ms: u64) -> Lease {
        let lease = Lease::new(Default::default(), watch::Sender::default());
        lease.set_length(ms);
        lease
    }

    #[test]
    fn a_long_lease_is_renewed_as_often_as_the_default() {
        for (chosen, length, extra) in
            [(15_000, 15_000, 12_000), (60_000, 60_000, 57_000), (60_001, LEASE_MS, 0)]
        {
            let lease = lease_of(chosen);
            lease.renew(Duration::ZERO);
            assert_eq!((lease.longest_ms(), lease.extra()), (length, Duration::from_millis(extra)));
            assert_eq!(lease.period(), Duration::from_millis(RENEW_EVERY_MS));
        }
    }

    #[test]
    fn a_long_deadline_is_reported_until_it_is_extended_or_discarded() {
        let seconds = Duration::from_secs;
        let restarted = lease_of(LEASE_MS);
        restarted.state.lock().inherit(seconds(60), seconds(10));
        restarted.renew(seconds(56));
        assert_eq!(restarted.longest_ms(), 50_000);
        restarted.renew(seconds(58));
        assert_eq!(restarted.longest_ms(), LEASE_MS);

        let demoted = lease_of(60_000);
        demoted.renew(Duration::ZERO);
        demoted.set_length(LEASE_MS);
        assert_eq!(demoted.longest_ms(), 60_000);
        demoted.reset();
        assert_eq!(demoted.longest_ms(), LEASE_MS);
        demoted.renew(seconds(1));
        assert_eq!(demoted.state.lock().deadline, seconds(4));

        let standby = lease_of(60_000);
        standby.set_length(LEASE_MS);
        assert_eq!(standby.longest_ms(), 60_000);
    }

    #[test]
    fn a_shutdown_begins_before_the_lease_runs_out_and_may_then_outlast_it() {
        for (length, nearly_out) in [(1_000, 300), (LEASE_MS, 1_500), (15_000, 8_700)] {
            let lease = lease_of(length);
            lease.renew(Duration::ZERO);
            let is_nearly_out = |ms: u64| lease.state.lock().is_nearly_out(Duration::from_millis(ms));
            assert!(!is_nearly_out(nearly_out), "the lease is not enforced");
            lease.state.lock().is_enforced = true;
            assert_eq!((is_nearly_out(nearly_out - 1), is_nearly_out(nearly_out)), (false, true));
        }
        let lease = lease_of(LEASE_MS);
        lease.state.lock().is_enforced = true;
        assert!(lease.has_run_out());
        lease.exempt_shutdown().unwrap();
        assert!(!lease.has_run_out());
        lease.release().unwrap();
        assert!(!lease.state.lock().is_exempt);
    }
}
