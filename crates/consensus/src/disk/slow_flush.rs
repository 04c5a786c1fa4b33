//! Detects that log flushes take too long.

use std::time::Duration;

/// The disk counts as slow after this many slow flushes in a row. It recovers after this many fast flushes in a row.
const IN_A_ROW: u32 = 3;

#[derive(Debug)]
pub(super) struct SlowFlushDetector {
    slow_flush: Duration,
    slow: bool,
    /// Counts consecutive fast flushes while `slow` is true, and consecutive slow flushes while it is false.
    against: u32,
}

impl SlowFlushDetector {
    pub(super) fn new(slow_flush: Duration) -> SlowFlushDetector {
        SlowFlushDetector { slow_flush, slow: false, against: 0 }
    }

    /// Records a flush's duration. A flush is slow if it takes at least `slow_flush`, and fast if it takes less than
    /// half as long.
    pub(super) fn flushed(&mut self, took: Duration) {
        let speaks_against = match self.slow {
            true => took < self.slow_flush / 2,
            false => took >= self.slow_flush,
        };
        self.against = match speaks_against {
            true => self.against + 1,
            false => 0,
        };
        if self.against >= IN_A_ROW {
            self.toggle();
        }
    }

    /// Records how long the current flush has been running.
    /// Once that time reaches `slow_flush * IN_A_ROW`, the disk is marked as slow.
    pub(super) fn flushing(&mut self, since: Duration) {
        if !self.slow && since >= self.slow_flush * IN_A_ROW {
            self.toggle();
        }
    }

    pub(super) fn is_slow(&self) -> bool {
        self.slow
    }

    fn toggle(&mut self) {
        self.slow = !self.slow;
        self.against = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn after(flushes: &[u64]) -> bool {
        let mut slowness = SlowFlushDetector::new(ms(1000));
        flushes.iter().for_each(|took| slowness.flushed(ms(*took)));
        slowness.is_slow()
    }

    #[test]
    fn three_slow_flushes_mark_the_disk_slow_and_three_fast_ones_clear_it() {
        assert!(!after(&[1500, 1500, 3, 1500, 1500]));
        assert!(after(&[1500, 1500, 1500]));
        assert!(after(&[1500, 1500, 1500, 3, 3, 700, 3, 3]));
        assert!(!after(&[1500, 1500, 1500, 3, 3, 3]));
    }

    #[test]
    fn one_stalled_flush_marks_the_disk_slow() {
        let mut slowness = SlowFlushDetector::new(ms(1000));
        slowness.flushing(ms(2999));
        assert!(!slowness.is_slow());
        slowness.flushing(ms(3000));
        assert!(slowness.is_slow());
        slowness.flushing(ms(9000));
        assert!(slowness.is_slow(), "the disk stays slow while the flush is stalled");
    }
}
