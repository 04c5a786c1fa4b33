//! Metrics for this member's role, lease and lag.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use reeve_domain::group::replication::Role;
use reeve_host::replication::Status;

const ROLES: [(Role, &str); 5] = [
    (Role::Stopped, "stopped"),
    (Role::Primary, "primary"),
    (Role::Standby, "standby"),
    (Role::Cloning, "cloning"),
    (Role::Rewinding, "rewinding"),
];

#[derive(Default)]
pub(super) struct MemberMetrics {
    role: Family<[(&'static str, &'static str); 1], Gauge>,
    accepts_writes: Gauge,
    epoch: Gauge,
    streaming: Gauge,
    lag_bytes: Gauge,
    lease_seconds: Gauge<f64, AtomicU64>,
    quiet_seconds: Gauge<f64, AtomicU64>,
}

impl MemberMetrics {
    pub(super) fn new(registry: &mut Registry) -> MemberMetrics {
        let metrics = MemberMetrics::default();
        let registry = registry.sub_registry_with_prefix("member");
        registry.register(
            "role",
            "1 for the current role of this member's PostgreSQL server",
            metrics.role.clone(),
        );
        for (name, help, gauge) in [
            (
                "accepts_writes",
                "1 if this member is the primary and either has a valid lease or does not need a lease",
                &metrics.accepts_writes,
            ),
            ("epoch", "Epoch of the last election that this member knows of", &metrics.epoch),
            ("streaming", "1 if this member is a standby that streams from its primary", &metrics.streaming),
            (
                "lag_bytes",
                "WAL that this standby has yet to replay; absent while it does not stream",
                &metrics.lag_bytes,
            ),
        ] {
            registry.register(name, help, gauge.clone());
        }
        for (name, help, gauge) in [
            (
                "lease_seconds",
                "Time until this primary's lease expires; 0 if the member has no lease or does not need a lease",
                &metrics.lease_seconds,
            ),
            ("quiet_seconds", "Time since this standby last received WAL", &metrics.quiet_seconds),
        ] {
            registry.register(name, help, gauge.clone());
        }
        metrics
    }

    /// If the lag is currently unknown, returns the name of the lag metric, so that the caller can omit that metric. A
    /// standby knows its lag only while it streams WAL from the primary.
    pub(super) fn unknown(&self) -> Option<&'static str> {
        let is_primary = self.role.get_or_create(&[("role", "primary")]).get() == 1;
        (!is_primary && self.streaming.get() == 0).then_some("reeve_member_lag_bytes")
    }

    pub(super) fn show(&self, status: &Status) {
        for (role, name) in ROLES {
            self.role.get_or_create(&[("role", name)]).set(i64::from(status.role == role));
        }
        self.accepts_writes.set(i64::from(status.is_open_primary()));
        self.epoch.set(status.epoch as i64);
        self.streaming.set(i64::from(status.streaming));
        self.lag_bytes.set(status.lag_bytes as i64);
        self.lease_seconds.set(status.lease_remaining().unwrap_or_default().as_secs_f64());
        self.quiet_seconds.set(status.quiet_ms as f64 / 1_000.0);
    }
}
