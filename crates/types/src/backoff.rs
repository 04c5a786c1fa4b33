//! Exponential backoff: a pause that doubles after each attempt, up to a limit.

use std::time::Duration;

use tokio::time::Instant;

const LONGEST: Duration = Duration::from_secs(3_600);

/// Counts attempts, and decides when the next one is due.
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
    pub fn is_due(&self, now: Instant) -> bool {
        self.until.is_none_or(|until| now >= until)
    }

    /// Records an attempt, and returns the pause before the next one.
    pub fn note(&mut self, now: Instant) -> Duration {
        let pause = self.first.saturating_mul(2_u32.saturating_pow(self.times));
        let pause = pause.min(self.longest);
        self.until = Some(now + pause);
        self.times = self.times.saturating_add(1);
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
}
