//! Counters and histograms of the pools: opening time, waits, evictions and session resets.
//!
//! sqlx reports neither its connection attempts nor waiting callers, so this crate takes its own measurements.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::stats::latency::LatencyHistogram;

#[derive(Debug, Default)]
pub(crate) struct PoolCounters {
    /// How long a caller waits for a pool that has to be opened first.
    pub(crate) openings: LatencyHistogram,
    pub(crate) resets: LatencyHistogram,
    sessions: AtomicU64,
    capacity_waits: AtomicU64,
    session_waits: AtomicU64,
    evicted: AtomicU64,
    superseded: AtomicU64,
}

impl PoolCounters {
    pub(super) fn session_opened(&self) {
        self.sessions.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a new pool that has to wait for the connection budget.
    pub(super) fn record_capacity_wait(&self) {
        self.capacity_waits.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a caller that gets a pool whose connections are all in use.
    pub(super) fn waits_for_session(&self) {
        self.session_waits.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a pool that is closed to free connections for another tenant.
    pub(super) fn evicts(&self) {
        self.evicted.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a pool that is closed because its server or credential is outdated.
    pub(super) fn supersedes(&self) {
        self.superseded.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(feature = "metrics")]
impl PoolCounters {
    pub(crate) fn sessions(&self) -> u64 {
        self.sessions.load(Ordering::Relaxed)
    }

    pub(crate) fn capacity_waits(&self) -> u64 {
        self.capacity_waits.load(Ordering::Relaxed)
    }

    pub(crate) fn session_waits(&self) -> u64 {
        self.session_waits.load(Ordering::Relaxed)
    }

    pub(crate) fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }

    pub(crate) fn superseded(&self) -> u64 {
        self.superseded.load(Ordering::Relaxed)
    }
}
