//! A latency histogram, which records nothing without the feature `metrics`.

use std::time::Duration;

#[cfg(feature = "metrics")]
use prometheus_client::metrics::histogram::Histogram;

/// The bucket bounds, in seconds. The smallest is about one LAN round trip, and the largest exceeds the default pool
/// timeout.
#[cfg(feature = "metrics")]
const BUCKETS: [f64; 15] =
    [0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

#[derive(Debug)]
#[cfg_attr(not(feature = "metrics"), derive(Default))]
pub(crate) struct LatencyHistogram {
    #[cfg(feature = "metrics")]
    shown: Histogram,
}

#[cfg(feature = "metrics")]
impl Default for LatencyHistogram {
    fn default() -> LatencyHistogram {
        LatencyHistogram { shown: Histogram::new(BUCKETS) }
    }
}

impl LatencyHistogram {
    #[cfg_attr(
        not(feature = "metrics"),
        expect(unused_variables, reason = "only the feature `metrics` reads it")
    )]
    pub(crate) fn took(&self, duration: Duration) {
        #[cfg(feature = "metrics")]
        self.shown.observe(duration.as_secs_f64());
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn shown(&self) -> &Histogram {
        &self.shown
    }
}
