//! The counters and histograms behind a fleet's metrics.

pub(crate) mod counters;
pub(crate) mod latency;
