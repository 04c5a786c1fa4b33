//! Exponential backoff for callers that have a clock: pauses, jitter, and when the next attempt is due.

use std::time::{Duration, Instant};

use reeve_types::backoff::doubled;

const LONGEST: Duration = Duration::from_secs(3_600);

/// `first`, doubled this many times, but at most `longest`.
pub fn pause(first: Duration, longest: Duration, doublings: u32) -> Duration {
    let nanos = |pause: Duration| u64::try_from(pause.as_nanos()).unwrap_or(u64::MAX);
    Duration::from_nanos(doubled(nanos(first), nanos(longest), doublings))
}

/// Between half of `longest` and all of it, so that clients do not all act at the same moment. `chance` is a random
/// number between 0 and 1.
pub fn jittered(longest: Duration, chance: f64) -> Duration {
    longest.mul_f64(0.5 + chance / 2.0)
}

/// Counts attempts, and decides when the next one is due. Its methods take the `Instant` of `std` or of tokio.
#[derive(Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    times: u32,
    until: Option<Instant>,
}

impl Backoff {
    /// Creates a backoff whose pause starts at `first` and grows to an hour.
    pub fn of(first: Duration) -> Backoff {
        Backoff::between(first, LONGEST)
    }

    /// Creates a backoff whose pause starts at `first` and grows to `longest`.
    pub fn between(first: Duration, longest: Duration) -> Backoff {
        Backoff { first, longest, times: 0, until: None }
    }

    /// Whether the next attempt is due.
    pub fn is_due(&self, now: impl Into<Instant>) -> bool {
        let now: Instant = now.into();
        self.until.is_none_or(|until| now >= until)
    }

    /// Counts an attempt, and returns the pause before the next one.
    pub fn next_pause(&mut self) -> Duration {
        let doublings = self.times;
        self.times = doublings.saturating_add(1);
        pause(self.first, self.longest, doublings)
    }

    /// Like [`Backoff::next_pause`], and the next attempt is not due until that pause has passed.
    pub fn note(&mut self, now: impl Into<Instant>) -> Duration {
        let (now, pause): (Instant, Duration) = (now.into(), self.next_pause());
        self.until = Some(now + pause);
        pause
    }

    /// Starts over after a successful attempt. The next attempt is due at once.
    pub fn reset(&mut self) {
        *self = Backoff::between(self.first, self.longest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_until_it_reaches_the_limit() {
        let mut backoff = Backoff::of(Duration::from_secs(60));
        let mut now = Instant::now();
        assert!(backoff.is_due(now), "the first attempt is due at once");
        for pause_s in [60, 120, 240, 480, 960, 1_920, 3_600, 3_600] {
            backoff.note(now);
            assert!(!backoff.is_due(now + Duration::from_secs(pause_s - 1)));
            now += Duration::from_secs(pause_s);
            assert!(backoff.is_due(now), "after {pause_s} s");
        }
        backoff.times = u32::MAX - 1;
        backoff.note(now);
        assert!(backoff.is_due(now + LONGEST));
    }

    #[test]
    fn jitter_takes_off_at_most_half() {
        let pauses = [0.0, 0.5, 1.0].map(|chance| jittered(Duration::from_secs(4), chance));
        assert_eq!(pauses, [2, 3, 4].map(Duration::from_secs));
    }
}
