//! Tracks each node's failures, and how long to wait before calling that node again.

use std::time::{Duration, Instant};

use reeve_proto::backoff;

const REST_MIN: Duration = Duration::from_millis(200);
const REST_MAX: Duration = Duration::from_secs(10);

/// A node's backoff, which grows with each failure and is reset by a success.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Health {
    failures: u32,
    rests_until: Option<Instant>,
}

impl Health {
    pub(crate) fn succeeded(&mut self) {
        *self = Health::default();
    }

    /// Records a failure. `chance`, between 0 and 1, adds jitter so that clients do not all retry at the same moment.
    pub(crate) fn failed(&mut self, now: Instant, chance: f64) {
        let pause = backoff::pause(REST_MIN, REST_MAX, self.failures);
        self.failures = self.failures.saturating_add(1);
        self.rests_until = Some(now + backoff::jittered(pause, chance));
    }

    /// The remaining backoff; `None` if the node may be called now.
    pub(crate) fn rest_left(&self, now: Instant) -> Option<Duration> {
        self.rests_until.and_then(|until| until.checked_duration_since(now)).filter(|left| !left.is_zero())
    }
}

/// Returns the order in which to try the nodes, starting with `preferred`. Nodes in backoff come last, sorted by their
/// remaining backoff.
pub(crate) fn order(nodes: &[Health], preferred: usize, now: Instant) -> Vec<usize> {
    let mut order: Vec<usize> = (0..nodes.len()).map(|i| (preferred + i) % nodes.len()).collect();
    // The sort is stable, so healthy nodes keep their order.
    order.sort_by_key(|&node| nodes[node].rest_left(now).unwrap_or_default());
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_with_each_failure_up_to_a_bound() {
        let now = Instant::now();
        let mut health = Health::default();
        let mut last = Duration::ZERO;
        for _ in 0..5 {
            health.failed(now, 1.0);
            let left = health.rest_left(now).unwrap();
            assert!(left > last, "{left:?}");
            last = left;
        }
        for _ in 0..100 {
            health.failed(now, 1.0);
        }
        assert_eq!(health.rest_left(now), Some(REST_MAX));
        assert_eq!(health.rest_left(now + REST_MAX), None);
        health.succeeded();
        assert_eq!(health.rest_left(now), None);
    }

    #[test]
    fn nodes_in_backoff_are_tried_last_but_never_skipped() {
        let now = Instant::now();
        let mut nodes = [Health::default(); 4];
        nodes[1].failed(now, 1.0);
        nodes[1].failed(now, 1.0);
        nodes[2].failed(now, 1.0);
        assert_eq!(order(&nodes, 1, now), [3, 0, 2, 1]);
        assert_eq!(order(&nodes, 1, now + REST_MAX), [1, 2, 3, 0]);
    }
}
