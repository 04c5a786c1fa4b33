//! Replication lag metrics of a primary's standbys, by standby name.

use std::sync::atomic::{AtomicI64, AtomicU64};

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use reeve_host::members::standbys::StandbyLag;

/// Each metric has one series per streaming standby. A disconnected standby has no series.
pub(super) struct StandbyMetrics {
    bytes: Family<Labels, Gauge<i64, AtomicI64>>,
    seconds: Family<Labels, Gauge<f64, AtomicU64>>,
}

type Labels = [(&'static str, String); 1];

impl StandbyMetrics {
    pub(super) fn new(registry: &mut Registry) -> StandbyMetrics {
        let lags = StandbyMetrics { bytes: Family::default(), seconds: Family::default() };
        registry.register(
            "pg_replication_lag_bytes",
            "WAL that a standby of this server has yet to replay",
            lags.bytes.clone(),
        );
        registry.register(
            "pg_replication_lag_seconds",
            "Recent delay between a write on this server and its replay on a standby",
            lags.seconds.clone(),
        );
        lags
    }

    /// Replaces all series.
    pub(super) fn show(&self, lags: Vec<StandbyLag>) {
        self.bytes.clear();
        self.seconds.clear();
        for lag in lags {
            let labels = [("standby", lag.name)];
            self.bytes.get_or_create(&labels).set(lag.bytes);
            self.seconds.get_or_create(&labels).set(lag.seconds);
        }
    }
}
