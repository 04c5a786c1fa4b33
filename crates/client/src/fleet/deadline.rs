//! Limits how long one call of a `Fleet` method may wait.

use std::time::{Duration, Instant};

use super::Fleet;

/// The default of [`Builder::switch_timeout`](super::Builder::switch_timeout).
pub(super) const SWITCH_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Deadline {
    began: Instant,
    /// The current time limit, measured from `began`.
    limit: Duration,
    timeout: Duration,
    switch_timeout: Duration,
}

impl Deadline {
    pub(super) fn remaining(&self) -> Duration {
        self.limit.saturating_sub(self.began.elapsed())
    }

    /// Whether the caller may keep waiting.
    ///
    /// Pass true for `is_held` while an online move is switching the tenant to a new group. Each such call restarts
    /// the timeout, so that the new group has time to start accepting the tenant's connections. These restarts never
    /// extend the total wait beyond `switch_timeout`.
    pub(super) fn may_wait(&mut self, is_held: bool, now: Instant) -> bool {
        let waited = now - self.began;
        if is_held {
            let restarted = waited.saturating_add(self.timeout);
            self.limit = self.limit.max(restarted.min(self.switch_timeout));
        }
        waited < self.limit
    }
}

impl Fleet {
    pub(super) fn deadline(&self) -> Deadline {
        let timeout = self.inner.pools.timeout();
        Deadline { began: Instant::now(), limit: timeout, timeout, switch_timeout: self.inner.switch_timeout }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many seconds a caller waits before it gives up. The tenant is paused for a switch during the first
    /// `held_for` seconds.
    fn gives_up_after(timeout: u64, held_for: u64) -> Option<u64> {
        let (began, timeout) = (Instant::now(), Duration::from_secs(timeout));
        let mut deadline = Deadline { began, limit: timeout, timeout, switch_timeout: SWITCH_TIMEOUT };
        (1..100).find(|&second| !deadline.may_wait(second <= held_for, began + Duration::from_secs(second)))
    }

    #[test]
    fn a_switch_extends_the_wait_but_not_beyond_the_switch_timeout() {
        assert_eq!(gives_up_after(5, 0), Some(5));
        assert_eq!(gives_up_after(5, 12), Some(17));
        assert_eq!(gives_up_after(5, 99), Some(30));
        assert_eq!(gives_up_after(60, 99), Some(60));
    }
}
