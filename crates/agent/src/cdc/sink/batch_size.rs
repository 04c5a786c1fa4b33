//! Finds out how large a request an HTTP sink accepts.
//!
//! The size limit halves when a request is too large. An outage can lower the limit too, so after some successes the
//! agent tries a larger size again. Each failed trial lengthens the wait for the next trial, so that few requests are
//! wasted on a sink that really has a limit.

/// How many requests at the limit must succeed before a larger size is tried. The number starts at the minimum, and
/// failed trials raise it up to the maximum.
const GROW_AFTER_MIN: u32 = 4;
const GROW_AFTER_MAX: u32 = 4_096;

pub(super) struct BatchSize {
    limit: usize,
    /// The value of `limit` before it was raised. If a larger request fails, `limit` returns to this value. If a
    /// larger request succeeds, this field is cleared.
    proven: Option<usize>,
    successes: u32,
    grow_after: u32,
    /// The last request failed, perhaps because of its size.
    has_failed: bool,
}

impl BatchSize {
    pub(super) fn new() -> BatchSize {
        BatchSize {
            limit: usize::MAX,
            proven: None,
            successes: 0,
            grow_after: GROW_AFTER_MIN,
            has_failed: false,
        }
    }

    /// The maximum size of a request, in bytes. A request with a single event may exceed it.
    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    /// Whether a request of this size tests a raised limit.
    pub(super) fn is_trial(&self, bytes: usize) -> bool {
        self.proven.is_some_and(|proven| bytes > proven)
    }

    /// Records a success. `was_cut` is true if the limit kept further events out of the request.
    pub(super) fn stored(&mut self, bytes: usize, was_cut: bool) {
        self.has_failed = false;
        if self.is_trial(bytes) {
            (self.proven, self.grow_after) = (None, (self.grow_after / 4).max(GROW_AFTER_MIN));
        }
        self.successes += u32::from(was_cut);
        if self.successes >= self.grow_after {
            (self.proven, self.successes) = (self.proven.or(Some(self.limit)), 0);
            self.limit = self.limit.saturating_mul(2);
        }
    }

    pub(super) fn too_large(&mut self, bytes: usize) {
        if self.is_trial(bytes) {
            self.grow_after = (self.grow_after * 4).min(GROW_AFTER_MAX);
        }
        let proven = self.proven.take().filter(|proven| *proven < bytes);
        (self.limit, self.successes) = (proven.unwrap_or(bytes / 2), 0);
    }

    /// Records a failure that may be due to the request's size. The first failure does not lower the limit, so that
    /// the first retry is the same request with the same id. Each further failure in a row lowers the limit.
    pub(super) fn failed(&mut self, bytes: usize) {
        if std::mem::replace(&mut self.has_failed, true) {
            self.too_large(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH: usize = 512 << 10;

    /// Simulates a sink that accepts at most `accepted` bytes per request. Returns how many requests it refused.
    fn send(size: &mut BatchSize, requests: usize, accepted: usize) -> usize {
        let refused = (0..requests).filter(|_| {
            let bytes = size.limit().min(BATCH);
            match bytes <= accepted {
                true => size.stored(bytes, bytes < BATCH),
                false => size.too_large(bytes),
            }
            bytes > accepted
        });
        refused.count()
    }

    #[test]
    fn requests_rarely_exceed_the_sinks_limit_and_grow_when_that_limit_is_raised() {
        let mut size = BatchSize::new();
        assert_eq!(send(&mut size, 10_000, 102_400), 10);
        assert_eq!(size.limit(), 64 << 10);
        assert_eq!(send(&mut size, 6_000, BATCH), 0);
        assert_eq!(size.limit(), BATCH);
    }

    #[test]
    fn the_limit_ignores_a_single_failure_and_recovers_soon_after_an_outage() {
        let mut size = BatchSize::new();
        size.failed(BATCH);
        assert_eq!(size.limit(), usize::MAX);
        for _ in 0..10 {
            size.failed(size.limit().min(BATCH));
        }
        assert_eq!(size.limit(), 512);
        send(&mut size, 40, BATCH);
        assert_eq!(size.limit(), BATCH);
    }
}
