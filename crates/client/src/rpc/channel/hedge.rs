//! Decides when to *hedge* a slow call, which means sending it to a second node as well. This module never reads the
//! clock; the caller passes in the current time.
//!
//! Without hedging, a call to a hung node waits until it times out. But sending every call twice would double the
//! load, even when the nodes are already slow. So a call is hedged only if all of these are true:
//!
//! - The call is slower than 95% of recent calls.
//! - The small hedge budget is not used up.
//! - No node has asked clients to back off.

use std::time::{Duration, Instant};

/// The number of recent latencies that are kept.
const RECENT: usize = 64;
/// With fewer samples than this, the hedge delay is `TIMEOUT_MAX`.
const RECENT_MIN: usize = 8;
const TIMEOUT_MIN: Duration = Duration::from_millis(20);
const TIMEOUT_MAX: Duration = Duration::from_millis(500);
/// Each call adds this much to the hedge budget, so one call in twenty may be hedged.
const EARNED: f64 = 0.05;
/// The maximum hedge budget. One hedged call costs 1.0, and the budget starts at `SAVED_FIRST`.
const SAVED_MAX: f64 = 3.0;
const SAVED_FIRST: f64 = 1.0;

/// Recent latencies and the hedge budget.
pub(super) struct Hedge {
    recent: [Duration; RECENT],
    answers: usize,
    saved: f64,
    quiet_until: Option<Instant>,
}

impl Default for Hedge {
    fn default() -> Hedge {
        Hedge { recent: [Duration::ZERO; RECENT], answers: 0, saved: SAVED_FIRST, quiet_until: None }
    }
}

impl Hedge {
    /// Records the start of a call, and returns how long to wait before hedging it.
    pub(super) fn begins(&mut self) -> Duration {
        self.saved = (self.saved + EARNED).min(SAVED_MAX);
        let mut recent = self.recent;
        let recent = &mut recent[..self.answers.min(RECENT)];
        if recent.len() < RECENT_MIN {
            return TIMEOUT_MAX;
        }
        recent.sort_unstable();
        recent[recent.len() * 95 / 100].clamp(TIMEOUT_MIN, TIMEOUT_MAX)
    }

    /// Whether a slow call may be hedged now. If so, subtracts one hedge from the budget.
    pub(super) fn may_ask(&mut self, now: Instant) -> bool {
        if self.quiet_until.is_some_and(|until| now < until) || self.saved < 1.0 {
            return false;
        }
        self.saved -= 1.0;
        true
    }

    /// Records the latency of a call.
    pub(super) fn answered(&mut self, after: Duration) {
        self.recent[self.answers % RECENT] = after;
        self.answers += 1;
    }

    /// Suspends hedging for `pause`, because a node has asked clients to back off.
    pub(super) fn pushed_back(&mut self, now: Instant, pause: Duration) {
        let until = now + pause;
        self.quiet_until = Some(self.quiet_until.map_or(until, |before| before.max(until)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_one_call_in_twenty_is_hedged() {
        let (mut hedge, now) = (Hedge::default(), Instant::now());
        for (calls, most) in [(1_000, 51), (10_000, 500)] {
            let hedged = (0..calls).filter(|_| {
                hedge.begins();
                hedge.may_ask(now)
            });
            let hedged = hedged.count();
            assert!((most - 2..=most).contains(&hedged), "{hedged} of {calls}");
        }
    }

    #[test]
    fn hedge_budget_is_bounded() {
        let (mut hedge, now) = (Hedge::default(), Instant::now());
        for _ in 0..100_000 {
            hedge.begins();
        }
        let at_once = (0..10).filter(|_| hedge.may_ask(now)).count();
        assert_eq!(at_once, 3);
    }

    #[test]
    fn hedge_delay_is_the_95th_percentile_of_recent_latencies() {
        let ms = Duration::from_millis;
        let mut hedge = Hedge::default();
        (1..RECENT_MIN).for_each(|_| hedge.answered(ms(1)));
        assert_eq!(hedge.begins(), TIMEOUT_MAX, "there are too few samples");
        hedge.answered(ms(1));
        assert_eq!(hedge.begins(), TIMEOUT_MIN, "the delay has a lower bound");
        (0..RECENT as u64).for_each(|n| hedge.answered(ms(n)));
        assert_eq!(hedge.begins(), ms(60));
        (0..RECENT).for_each(|_| hedge.answered(ms(100)));
        assert_eq!(hedge.begins(), ms(100), "old samples are dropped");
        (0..RECENT).for_each(|_| hedge.answered(ms(9_000)));
        assert_eq!(hedge.begins(), TIMEOUT_MAX);
    }

    #[test]
    fn hedging_stops_while_a_node_asks_to_back_off() {
        let (mut hedge, now) = (Hedge::default(), Instant::now());
        hedge.pushed_back(now, Duration::from_secs(2));
        hedge.pushed_back(now, Duration::from_secs(1));
        let after = |ms| now + Duration::from_millis(ms);
        assert!(!hedge.may_ask(after(1_999)));
        assert!(hedge.may_ask(after(2_000)));
    }
}
