//! Metrics of the integrity checks on this member.

use std::sync::atomic::AtomicI64;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use reeve_proto::v1;

#[derive(Default)]
pub(super) struct IntegrityMetrics {
    databases: Family<[(&'static str, &'static str); 1], Gauge<i64, AtomicI64>>,
    oldest_s: Gauge<i64, AtomicI64>,
}

impl IntegrityMetrics {
    pub(super) fn new(registry: &mut Registry) -> IntegrityMetrics {
        let metrics = IntegrityMetrics::default();
        registry.register(
            "agent_integrity_databases",
            "Databases by the result of their integrity check: intact, damaged or not_checked",
            metrics.databases.clone(),
        );
        registry.register(
            "agent_integrity_oldest_check_seconds",
            "Longest time since any database's last integrity check",
            metrics.oldest_s.clone(),
        );
        metrics.show(&v1::IntegrityReport::default());
        metrics
    }

    pub(super) fn show(&self, report: &v1::IntegrityReport) {
        let checks = || report.databases.values();
        for state in ["intact", "damaged", "not_checked"] {
            let count = checks().filter(|check| state_of(check) == state).count();
            self.databases.get_or_create(&[("state", state)]).set(count as i64);
        }
        let ages = checks().filter_map(|check| Some(check.age?.seconds));
        self.oldest_s.set(ages.max().unwrap_or_default());
    }
}

fn state_of(check: &v1::IntegrityCheck) -> &'static str {
    if !check.damage.is_empty() {
        "damaged"
    } else if check.age.is_none() || check.overdue || !check.error.is_empty() {
        "not_checked"
    } else {
        "intact"
    }
}
