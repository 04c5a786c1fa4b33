//! Tracks whether the registry is reachable. While it is unreachable, callers that have a cached fallback use the
//! fallback at once, instead of waiting for a call to time out.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The delay from a failed call to the next probe. A probe is a call that tests whether the registry is reachable
/// again.
const PAUSE: Duration = Duration::from_secs(1);
/// If a probe has not finished after this long, another probe may start.
const PROBE: Duration = Duration::from_secs(4);

/// `None` while the registry is reachable; otherwise the time at which the next probe may start.
#[derive(Default)]
pub(crate) struct Reachability(Mutex<Option<Instant>>);

/// Permission to call the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallPermit {
    /// The registry is believed to be reachable, so any caller may call it.
    Unrestricted,
    /// The registry is unreachable, and this caller probes it.
    One,
}

impl Reachability {
    /// Returns `None` if the caller must use its fallback. While the registry is unreachable, one caller probes at a
    /// time.
    pub(crate) fn leave(&self, now: Instant) -> Option<CallPermit> {
        let mut next = self.0.lock();
        match *next {
            Some(at) if now < at => None,
            Some(_) => {
                *next = Some(now + PROBE);
                Some(CallPermit::One)
            }
            None => Some(CallPermit::Unrestricted),
        }
    }

    pub(crate) fn answered(&self) {
        *self.0.lock() = None;
    }

    pub(crate) fn silent(&self, now: Instant) {
        *self.0.lock() = Some(now + PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_caller_probes_at_a_time_while_the_registry_is_unreachable() {
        let (away, began) = (Reachability::default(), Instant::now());
        let leave = |ms| away.leave(began + Duration::from_millis(ms));
        assert_eq!([leave(0), leave(0)], [Some(CallPermit::Unrestricted); 2]);
        away.silent(began);
        assert_eq!(leave(999), None);
        assert_eq!(leave(1_000), Some(CallPermit::One), "one caller probes");
        assert_eq!([leave(1_001), leave(4_999)], [None; 2], "other callers use a fallback during the probe");
        assert_eq!(leave(5_000), Some(CallPermit::One), "a new probe starts after the first one times out");
        away.answered();
        assert_eq!([leave(5_001), leave(5_001)], [Some(CallPermit::Unrestricted); 2]);
    }
}
