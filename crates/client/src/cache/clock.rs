//! The cache's clock. An exact reading would take about a fifth of the time of a cached resolve.

use std::time::Instant;

use super::expiry::CacheTime;

/// The kernel's coarse clock is a tick behind, which is 10 ms at the most; a busy host may hold a tick back.
#[cfg(target_os = "linux")]
const BEHIND_NS_MAX: i64 = 1_000_000_000;

pub(super) struct Clock {
    pub(super) began: Instant,
    /// What the coarse clock said just before.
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

    /// Now, or a little later: what holds until then holds now.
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
    fn soon_is_never_before_now_and_goes_on_with_it() {
        let clock = Clock::begin();
        // Longer than it is ahead.
        while clock.began.elapsed() < Duration::from_millis(1_200) {
            let before = Instant::now();
            let soon = clock.soon();
            assert!(clock.at(before) <= soon);
            assert!(soon <= clock.at(Instant::now() + LEASE));
            std::thread::sleep(Duration::from_micros(700));
        }
    }
}
