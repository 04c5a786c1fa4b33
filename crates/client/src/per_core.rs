//! One copy of a frequently written value per core, to avoid contention on its cache line.

use crossbeam_utils::CachePadded;

/// The number of copies. On a machine with more cores, some cores share a copy.
const LANES: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct PerCore<T>([CachePadded<T>; LANES]);

impl<T> PerCore<T> {
    /// The current core's copy. Access is not exclusive, because the thread may move to another core.
    #[inline]
    pub(crate) fn own(&self) -> &T {
        &self.0[core() % LANES]
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn all(&self) -> &[CachePadded<T>] {
        &self.0
    }
}

#[cfg(target_os = "linux")]
use rustix::thread::sched_getcpu as core;

/// On platforms that do not report the current core, each thread counts as its own core.
#[cfg(not(target_os = "linux"))]
fn core() -> usize {
    use std::sync::atomic::{AtomicUsize, Ordering};

    static THREADS: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static OWN: usize = THREADS.fetch_add(1, Ordering::Relaxed);
    }
    OWN.try_with(|own| *own).unwrap_or_default()
}
