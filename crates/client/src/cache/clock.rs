//! The cache's clock. It uses the kernel's coarse clock, because reading the exact time would make up about a fifth of
//! the cost of resolving a cached tenant.

use std::time::Instant;

use super::expiry::CacheTime;

/// An upper bound on how far the coarse clock lags behind the exact time. The lag is normally one tick (at most 10
/// ms), but can be larger on a busy host.
#[cfg(target_os = "linux")]
const BEHIND_NS_MAX: i64 = 1_000_000_000;

pub(super) struct Clock {
    pub(super) began: Instant,
    /// The coarse clock's value just before `began`.
    #[cfg(target_os = "linux")]
    began_ns: i64,
}

impl Clock {
    pub(super) fn begin() -> Clock {
        Clock {
            #[cfg(target_os = "linux")]
            began_ns: coarse_ns(),
            began: Instant::now(),
        }
    }

    pub(super) fn at(&self, instant: Instant) -> CacheTime {
        CacheTime::of(instant, self.began)
    }

    /// Returns an upper bound on the current time. If an entry is still valid at the returned time, it is also valid
    /// now.
    #[cfg(target_os = "linux")]
    #[inline]
    pub(super) fn soon(&self) -> CacheTime {
        CacheTime(coarse_ns() - self.began_ns + BEHIND_NS_MAX)
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn soon(&self) -> CacheTime {
        self.at(Instant::now())
    }
}

#[cfg(target_os = "linux")]
#[inline]
fn coarse_ns() -> i64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::MonotonicCoarse);
    now.tv_sec * 1_000_000_000 + now.tv_nsec
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{super::LEASE, *};

    #[test]
    fn soon_is_between_now_and_one_lease_later() {
        let clock = Clock::begin();
        // Run for longer than `BEHIND_NS_MAX`.
        while clock.began.elapsed() < Duration::from_millis(1_200) {
            let before = Instant::now();
            let soon = clock.soon();
            assert!(clock.at(before) <= soon);
            assert!(soon <= clock.at(Instant::now() + LEASE));
            std::thread::sleep(Duration::from_micros(700));
        }
    }
}
