//! The counters and histograms that a `Fleet` exports as metrics.

pub(crate) mod counters;
pub(crate) mod latency;
