//! Counters for tenant lookups (by source and outcome) and for tenant mismatches. They are updated even when metrics
//! are not exported.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::latency::LatencyHistogram;
use crate::Error;
use crate::per_core::PerCore;

/// Where the result of a lookup came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Memory,
    Registry,
    /// An expired entry, used because no node answered.
    Fallback,
}

/// The outcome of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Served,
    Unknown,
    NotServing,
    Failed,
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// The number of lookups, indexed by source and outcome.
    resolves: PerCore<[[AtomicU64; 4]; 3]>,
    /// The latency of lookups that called a node.
    pub(crate) resolve_latency: LatencyHistogram,
    mismatches: AtomicU64,
    watching: AtomicBool,
}

impl Counters {
    #[inline]
    pub(crate) fn resolved(&self, source: Source, outcome: Outcome) {
        self.resolves.own()[source as usize][outcome as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn mismatched(&self) {
        self.mismatches.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn mismatches(&self) -> u64 {
        self.mismatches.load(Ordering::Relaxed)
    }

    /// Records whether the watch stream is open.
    pub(crate) fn watches(&self, is_open: bool) {
        self.watching.store(is_open, Ordering::Relaxed);
    }
}

#[cfg(feature = "metrics")]
impl Counters {
    pub(crate) fn resolves(&self, source: Source, outcome: Outcome) -> u64 {
        let counts = self.resolves.all().iter().map(|lane| &lane[source as usize][outcome as usize]);
        counts.map(|count| count.load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn is_watching(&self) -> bool {
        self.watching.load(Ordering::Relaxed)
    }
}

impl Outcome {
    pub(crate) fn of<T>(answer: &Result<T, Error>) -> Outcome {
        match answer {
            Ok(_) => Outcome::Served,
            Err(Error::Unknown(_)) => Outcome::Unknown,
            Err(Error::NotServing { .. }) => Outcome::NotServing,
            Err(_) => Outcome::Failed,
        }
    }
}
