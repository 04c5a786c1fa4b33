//! Per-tenant metrics, labelled by tenant id. Only a limited number of tenants get series.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::{Duration, SystemTime};

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use reeve_domain::tenant::Status;
use reeve_domain::{Stamp, TenantId};

use crate::checks::health::DatabaseHealth;
use crate::isolation_loop::HostedTenants;
use crate::records::TenantSummary;

/// The time series of each tenant. They disappear when the tenant is removed. `up` and `probe_seconds` also disappear
/// when the result of the last login probe expires.
pub(super) struct TenantMetrics {
    up: Family<Labels, Gauge<i64, AtomicI64>>,
    probe_seconds: Family<Labels, Gauge<f64, AtomicU64>>,
    database_bytes: Family<Labels, Gauge<i64, AtomicI64>>,
    schema_behind: Family<Labels, Gauge<i64, AtomicI64>>,
    credential_age_seconds: Family<Labels, Gauge<i64, AtomicI64>>,
    dropped: Gauge<i64, AtomicI64>,
}

type Labels = [(&'static str, String); 1];

/// The maximum number of tenants that get series. It is only a safeguard, far above the capacity of a group.
const SERIES_TENANTS_MAX: usize = 5_000;

impl TenantMetrics {
    pub(super) fn new(registry: &mut Registry) -> TenantMetrics {
        let tenants = TenantMetrics {
            up: Family::default(),
            probe_seconds: Family::default(),
            database_bytes: Family::default(),
            schema_behind: Family::default(),
            credential_age_seconds: Family::default(),
            dropped: Gauge::default(),
        };
        registry.register(
            "tenant_up",
            "1 if the agent's last login probe for the tenant succeeded",
            tenants.up.clone(),
        );
        registry.register(
            "tenant_probe_seconds",
            "Duration of the last login probe, including TLS and authentication",
            tenants.probe_seconds.clone(),
        );
        registry.register(
            "tenant_database_bytes",
            "Size of the tenant's database",
            tenants.database_bytes.clone(),
        );
        registry.register(
            "tenant_schema_behind",
            "Number of versions by which the tenant's schema is behind its target version",
            tenants.schema_behind.clone(),
        );
        registry.register(
            "tenant_credential_age_seconds",
            "Time since the tenant's password was published",
            tenants.credential_age_seconds.clone(),
        );
        registry.register(
            "metrics_tenant_series_dropped",
            "Tenants on this server that have no metrics because the limit on per-tenant series is reached",
            tenants.dropped.clone(),
        );
        tenants
    }

    /// Replaces all series with values from the health checks and the registry's records.
    ///
    /// A tenant gets no series while it is being provisioned. The scratch tenant of a schema push never gets further,
    /// and must not appear in a dashboard's list of tenants or raise an alert.
    pub(super) fn show(
        &self,
        results: BTreeMap<TenantId, DatabaseHealth>,
        valid_for: Duration,
        facts_of: impl Fn(&TenantId) -> Option<TenantFacts>,
    ) {
        self.up.clear();
        self.probe_seconds.clear();
        self.database_bytes.clear();
        self.schema_behind.clear();
        self.credential_age_seconds.clear();
        let results: Vec<_> = results
            .into_iter()
            .filter_map(|(id, health)| Some((facts_of(&id)?, id, health)))
            .filter(|(facts, ..)| facts.status != Status::Provisioning)
            .collect();
        let dropped = results.len().saturating_sub(SERIES_TENANTS_MAX);
        self.dropped.set(dropped as i64);
        for (facts, id, health) in results.into_iter().take(SERIES_TENANTS_MAX) {
            let labels = [("tenant", id.to_string())];
            let is_tried = health.tried.max(health.proved()).is_some_and(|at| at.elapsed() <= valid_for);
            if let Some(verdict) = health.verdict.as_ref().filter(|_| is_tried) {
                self.up.get_or_create(&labels).set(i64::from(verdict.is_ok()));
            }
            if let Some(ms) = health.stats.tried_ms.filter(|_| is_tried) {
                self.probe_seconds.get_or_create(&labels).set(ms as f64 / 1_000.0);
            }
            if let Some(bytes) = health.stats.size_bytes {
                self.database_bytes.get_or_create(&labels).set(bytes as i64);
            }
            let age = self.credential_age_seconds.get_or_create(&labels);
            age.set(facts.credential_age.as_secs() as i64);
            if let Some(versions) = facts.schema_behind {
                self.schema_behind.get_or_create(&labels).set(i64::from(versions));
            }
        }
    }
}

/// Values derived from the registry's record of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TenantFacts {
    pub(super) status: Status,
    pub(super) credential_age: Duration,
    /// How many versions the schema is behind its target. `None` if the target is the channel's newest version, but
    /// the agent does not know which version is the newest.
    pub(super) schema_behind: Option<u32>,
}

impl TenantFacts {
    fn of(summary: &TenantSummary, newest: Option<u32>, now: Stamp) -> TenantFacts {
        let wanted = match summary.schema.target {
            0 => newest,
            target => Some(target),
        };
        TenantFacts {
            status: summary.status,
            credential_age: Duration::from_millis(now.millis_since(summary.credential_published)),
            schema_behind: wanted.map(|wanted| wanted.saturating_sub(summary.schema.applied)),
        }
    }
}

/// Updates the channels' newest versions for later scrapes. A scrape does not wait for this, because the registry may
/// be down.
pub(super) async fn refresh_newest_versions(hosted: Arc<HostedTenants>) {
    hosted.executor.channels.refresh_newest_versions().await;
}

/// Derives [`TenantFacts`] from the registry's records, each channel's newest version and the current time.
pub(super) struct TenantFactsSource<'a> {
    hosted: &'a HostedTenants,
    newest: BTreeMap<String, u32>,
    now: Stamp,
}

impl TenantFactsSource<'_> {
    /// Looks up each channel's newest version once for all tenants.
    pub(super) fn open(hosted: &HostedTenants) -> TenantFactsSource<'_> {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        TenantFactsSource {
            hosted,
            newest: hosted.executor.channels.newest_versions().into_iter().collect(),
            now: Stamp(now.unwrap_or_default().as_millis() as u64),
        }
    }

    pub(super) fn facts_of(&self, tenant: &TenantId) -> Option<TenantFacts> {
        let summary = self.hosted.records.tenant_summary(tenant)?;
        let newest = self.newest.get(summary.schema.channel.as_str()).copied();
        Some(TenantFacts::of(&summary, newest, self.now))
    }
}

#[cfg(test)]
mod tests {
    use reeve_domain::tenant::Schema;
    use reeve_domain::values::Name;

    use super::*;

    #[test]
    fn schema_lag_is_measured_from_the_target_or_the_newest_version() {
        let behind = |target, newest| {
            let summary = TenantSummary {
                status: Status::Active,
                credential_version: 1,
                credential_published: Stamp(1_000),
                schema: Schema {
                    channel: Name::parse("ehr").unwrap(),
                    target,
                    applied: 6,
                    checksum: String::new(),
                },
            };
            let facts = TenantFacts::of(&summary, newest, Stamp(61_000));
            assert_eq!(facts.credential_age, Duration::from_secs(60));
            facts.schema_behind
        };
        assert_eq!(behind(0, Some(8)), Some(2));
        assert_eq!(behind(0, Some(6)), Some(0));
        assert_eq!(behind(0, None), None, "the newest version is unknown");
        assert_eq!(behind(7, Some(8)), Some(1), "a target takes precedence over the newest version");
        assert_eq!(behind(5, None), Some(0));
    }
}
