//! The counters and histograms that a fleet exports as metrics.

pub(crate) mod counters;
pub(crate) mod latency;
