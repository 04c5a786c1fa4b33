//! Computes latency quantiles over the most recent flushes of the Raft log. The Prometheus histogram cannot give these
//! quantiles, because it covers all flushes since the node started.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

/// The number of durations kept.
const KEPT: usize = 1024;

/// A ring buffer of durations, in which 0 marks an empty slot. The thread that flushes the Raft log writes to the
/// buffer. The buffer is lock-free, so it never blocks that thread.
pub struct RecentFlushes {
    next: AtomicUsize,
    micros: Box<[AtomicU32]>,
}

impl Default for RecentFlushes {
    fn default() -> RecentFlushes {
        RecentFlushes { next: AtomicUsize::new(0), micros: (0..KEPT).map(|_| AtomicU32::new(0)).collect() }
    }
}

impl RecentFlushes {
    pub fn took(&self, took: Duration) {
        let at = self.next.fetch_add(1, Ordering::Relaxed) % KEPT;
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX).max(1);
        self.micros[at].store(micros, Ordering::Relaxed);
    }

    /// The 99th percentile, or `None` before the first flush.
    pub fn p99(&self) -> Option<Duration> {
        let all = self.micros.iter().map(|micros| micros.load(Ordering::Relaxed));
        let mut taken: Vec<u32> = all.filter(|micros| *micros > 0).collect();
        taken.sort_unstable();
        let rank = (taken.len() * 99).div_ceil(100);
        let micros = taken.get(rank.checked_sub(1)?)?;
        Some(Duration::from_micros(u64::from(*micros)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p99_ignores_the_slowest_flush_in_a_hundred_and_forgets_old_flushes() {
        let recent = RecentFlushes::default();
        assert_eq!(recent.p99(), None);
        let ms = Duration::from_millis;
        recent.took(ms(500));
        assert_eq!(recent.p99(), Some(ms(500)));
        (0..99).for_each(|_| recent.took(ms(2)));
        assert_eq!(recent.p99(), Some(ms(2)));
        recent.took(ms(400));
        (0..2).for_each(|_| recent.took(ms(400)));
        assert_eq!(recent.p99(), Some(ms(400)));
        (0..KEPT).for_each(|_| recent.took(ms(1)));
        assert_eq!(recent.p99(), Some(ms(1)));
    }
}
