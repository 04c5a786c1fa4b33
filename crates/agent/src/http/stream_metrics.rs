//! Lag metrics of the change streams that this primary runs.

use std::sync::atomic::AtomicI64;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::cdc::Lag;

type ByStream = Family<[(&'static str, String); 2], Gauge<i64, AtomicI64>>;

#[derive(Default)]
pub(super) struct StreamMetrics {
    bytes: ByStream,
    seconds: ByStream,
    failing: ByStream,
}

impl StreamMetrics {
    pub(super) fn new(registry: &mut Registry) -> StreamMetrics {
        let metrics = StreamMetrics::default();
        registry.register(
            "agent_cdc_lag_bytes",
            "Amount of WAL after the last position that a change stream's sink has stored; absent if unknown",
            metrics.bytes.clone(),
        );
        registry.register(
            "agent_cdc_lag_seconds",
            "Age of the oldest change that has not reached a change stream's sink; absent if unknown",
            metrics.seconds.clone(),
        );
        registry.register(
            "agent_cdc_failing",
            "1 while a change stream is stopped by an error",
            metrics.failing.clone(),
        );
        metrics
    }

    /// Replaces all series.
    pub(super) fn show(&self, lags: &[Lag]) {
        let families = [&self.bytes, &self.seconds, &self.failing];
        for family in families {
            family.clear();
        }
        for lag in lags {
            let labels = [("stream", lag.stream.clone()), ("tenant", lag.tenant.clone())];
            let values = [lag.bytes, lag.seconds, Some(u64::from(lag.is_failing))];
            for (family, value) in families.into_iter().zip(values) {
                if let Some(value) = value {
                    family.get_or_create(&labels).set(value.cast_signed());
                }
            }
        }
    }
}
