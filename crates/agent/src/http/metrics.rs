//! The Prometheus metrics of the agent and its instance.

use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::SystemTime;

use axum::http::StatusCode;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use reeve_host::liveness::CheckResult;

use super::integrity_metrics::IntegrityMetrics;
use super::member_metrics::MemberMetrics;
use super::standby_metrics::StandbyMetrics;
use super::stream_metrics::StreamMetrics;
use super::tenant_metrics::TenantMetrics;
use super::usage_metrics::UsageMetrics;

use crate::checks::isolation::RoundResult;
use crate::hosting::Hosting;
use crate::link::Link;

const STATES: [&str; 3] = ["active", "idle", "idle_in_transaction"];
/// The gauges that have no value while PostgreSQL does not respond.
const ASKED_OF_POSTGRES: [&str; 4] =
    ["reeve_pg_connections", "reeve_pg_connections_limit", "reeve_pg_timeline", "reeve_pg_xid_age"];

/// The metrics that have no value for an external server.
const OF_OWN_SERVERS: [&str; 7] = [
    "reeve_agent_integrity_databases",
    "reeve_agent_integrity_oldest_check_seconds",
    "reeve_pg_catalog_lockers_ended",
    "reeve_member_streaming",
    "reeve_member_lag_bytes",
    "reeve_member_lease_seconds",
    "reeve_member_quiet_seconds",
];

pub(super) struct Metrics {
    registry: Registry,
    pg_up: Gauge<i64, AtomicI64>,
    is_primary: Gauge<i64, AtomicI64>,
    timeline: Gauge<i64, AtomicI64>,
    /// In the order of [`STATES`].
    connections: [Gauge<i64, AtomicI64>; 3],
    connections_limit: Gauge<i64, AtomicI64>,
    starts: Gauge<i64, AtomicI64>,
    lockers_ended: Gauge<i64, AtomicI64>,
    xid_age: Gauge<i64, AtomicI64>,
    connected: Gauge<i64, AtomicI64>,
    steps: Gauge<i64, AtomicI64>,
    reports: Gauge<i64, AtomicI64>,
    records: [Gauge<i64, AtomicI64>; 3],
    audit: [Gauge<i64, AtomicI64>; 3],
    audit_took: Gauge<f64, AtomicU64>,
    lags: StandbyMetrics,
    pub(super) integrity: IntegrityMetrics,
    pub(super) member: MemberMetrics,
    pub(super) streams: StreamMetrics,
    pub(super) tenants: TenantMetrics,
    pub(super) usage: UsageMetrics,
}

impl Metrics {
    pub(super) fn new() -> Metrics {
        let mut registry = Registry::with_prefix("reeve");
        let build = Info::new([("version", env!("CARGO_PKG_VERSION"))]);
        registry.register("build", "Version and identity of this agent", build);
        let by_state = Family::<[(&str, &str); 1], Gauge<i64, AtomicI64>>::default();
        let connections = STATES.map(|state| by_state.get_or_create(&[("state", state)]).clone());
        registry.register("pg_connections", "Client connections to PostgreSQL", by_state);
        let mut gauge = |name: &str, help: &str| {
            let gauge = Gauge::<i64, AtomicI64>::default();
            registry.register(name, help, gauge.clone());
            gauge
        };
        let pg_up = gauge("pg_up", "1 if PostgreSQL responds");
        let is_primary = gauge("pg_is_primary", "1 if PostgreSQL responds and is not in recovery");
        let timeline = gauge("pg_timeline", "Timeline of PostgreSQL's last checkpoint");
        let connections_limit = gauge("pg_connections_limit", "PostgreSQL's max_connections");
        let starts = gauge("pg_starts", "Number of times that this agent process has started PostgreSQL");
        let lockers_ended = gauge(
            "pg_catalog_lockers_ended",
            "Tenant sessions terminated for locking a system catalog since the agent started",
        );
        let xid_age = gauge("pg_xid_age", "Age of the oldest unfrozen transaction ID in any database");
        let connected =
            gauge("agent_registry_connected", "1 while the agent is connected to a registry node");
        let steps = gauge("agent_steps_at_work", "Steps in progress");
        let reports =
            gauge("agent_reports_unacknowledged", "Step reports that the registry has not acknowledged");
        let records = [
            gauge("agent_records", "Signed registry records on the agent's disk"),
            gauge("agent_records_kept", "Signed records saved since the agent started"),
            gauge(
                "agent_records_not_kept",
                "Signed records that failed verification or could not be saved since the agent started",
            ),
        ];
        let audit = [
            gauge(
                "isolation_audit_last_timestamp_seconds",
                "When the last round of the isolation check completed; 0 before the first",
            ),
            gauge(
                "isolation_audit_findings",
                "Open isolation findings that the agent has seen since it started",
            ),
            gauge("isolation_audit_databases", "Databases that the isolation check has inspected"),
        ];
        let audit_took = Gauge::<f64, AtomicU64>::default();
        registry.register(
            "isolation_audit_duration_seconds",
            "Duration of the last round of the isolation check",
            audit_took.clone(),
        );
        let lags = StandbyMetrics::new(&mut registry);
        let tenants = TenantMetrics::new(&mut registry);
        Metrics {
            lags,
            member: MemberMetrics::new(&mut registry),
            streams: StreamMetrics::new(&mut registry),
            integrity: IntegrityMetrics::new(&mut registry),
            usage: UsageMetrics::new(&mut registry),
            tenants,
            registry,
            pg_up,
            is_primary,
            timeline,
            connections,
            connections_limit,
            starts,
            lockers_ended,
            xid_age,
            connected,
            steps,
            reports,
            records,
            audit,
            audit_took,
        }
    }

    pub(super) async fn render(
        &self,
        hosting: &Hosting,
        link: &Link,
        last: Option<(RoundResult, usize)>,
    ) -> (StatusCode, String) {
        let health = hosting.health().await;
        let (steps, reports) = link.load();
        self.pg_up.set(i64::from(health.check == CheckResult::Answered));
        self.is_primary.set(i64::from(health.is_primary));
        self.timeline.set(i64::from(health.timeline));
        let active = health.connections - health.idle - health.idle_in_transaction;
        let by_state = [active, health.idle, health.idle_in_transaction];
        for (gauge, value) in self.connections.iter().zip(by_state) {
            gauge.set(i64::from(value));
        }
        self.connections_limit.set(i64::from(health.connections_limit));
        self.starts.set(i64::from(hosting.starts()));
        if let Some(host) = hosting.own() {
            self.lockers_ended.set(i64::from(host.lock_watchdog().lockers_ended()));
        }
        self.xid_age.set(i64::from(health.xid_age));
        self.lags.show(match hosting.own() {
            // If PostgreSQL has stopped meanwhile, no standby is streaming.
            Some(host) if health.check == CheckResult::Answered => {
                host.standby_lags().await.unwrap_or_default()
            }
            _ => Vec::new(),
        });
        self.connected.set(i64::from(link.is_connected()));
        self.steps.set(steps as i64);
        self.reports.set(reports as i64);
        let (held, kept, not_kept) = link.records();
        for (gauge, value) in self.records.iter().zip([held as u64, kept, not_kept]) {
            gauge.set(value as i64);
        }
        if let Some((last, open)) = last {
            let at = SystemTime::now().checked_sub(last.ended.elapsed());
            let since = at.and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok());
            let values = [since.unwrap_or_default().as_secs(), open as u64, last.scope.inside.len() as u64];
            for (gauge, value) in self.audit.iter().zip(values) {
                gauge.set(value as i64);
            }
            self.audit_took.set(last.took.as_secs_f64());
        } else {
            for gauge in &self.audit {
                gauge.set(0);
            }
            self.audit_took.set(0.0);
        }
        let mut unknown = Vec::new();
        if health.check != CheckResult::Answered {
            unknown.extend(ASKED_OF_POSTGRES);
        }
        unknown.extend(self.member.unknown());
        if hosting.own().is_none() {
            unknown.extend(OF_OWN_SERVERS);
        }
        match self.page() {
            Ok(page) => (StatusCode::OK, without_samples(&page, &unknown)),
            Err(_) => (StatusCode::INTERNAL_SERVER_ERROR, String::new()),
        }
    }

    fn page(&self) -> Result<String, std::fmt::Error> {
        let mut page = String::new();
        encode(&mut page, &self.registry)?;
        Ok(page)
    }
}

/// Removes the samples of the metrics in `names` from the rendered page, to show that their values are unknown. A
/// gauge without labels cannot be unset, and a value of 0 would look like a measurement.
fn without_samples(page: &str, names: &[&str]) -> String {
    let is_known = |line: &&str| !names.contains(&line.split([' ', '{']).next().unwrap_or_default());
    page.split_inclusive('\n').filter(is_known).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::time::Duration;

    use reeve_domain::TenantId;
    use reeve_domain::tenant::Status;
    use reeve_host::members::standbys::StandbyLag;
    use reeve_local::docs;
    use tokio::time::Instant;

    use super::*;
    use crate::cdc::Lag;
    use crate::checks::health::DatabaseHealth;
    use crate::http::tenant_metrics::TenantFacts;
    use crate::http::usage_metrics::tests::sample;

    const HOUR: Duration = Duration::from_secs(3_600);
    /// The maximum number of series per tenant. It is low because each agent exports series for up to 5,000 tenants.
    const SERIES_MAX: usize = 6;

    fn tried() -> DatabaseHealth {
        let mut health = DatabaseHealth::default();
        health.tried = Some(Instant::now());
        health.verdict = Some(Ok(None));
        health.stats.tried_ms = Some(5);
        health.stats.size_bytes = Some(1);
        health
    }

    fn facts_of(_: &TenantId) -> Option<TenantFacts> {
        Some(TenantFacts { status: Status::Active, credential_age: HOUR, schema_behind: Some(2) })
    }

    #[test]
    fn removed_tenants_and_expired_probes_have_no_series() {
        let metrics = Metrics::new();
        let [stays, ends, goes] = [1, 2, 3].map(TenantId::from_random);
        let mut results: BTreeMap<TenantId, DatabaseHealth> =
            [&stays, &ends, &goes].map(|id| (id.clone(), tried())).into();
        let shown = |results: &BTreeMap<TenantId, DatabaseHealth>, name: &str| {
            metrics.tenants.show(results.clone(), HOUR, facts_of);
            let page = metrics.page().unwrap();
            let of = |id: &TenantId| page.contains(&format!("{name}{{tenant=\"{id}\"}}"));
            [of(&stays), of(&ends), of(&goes)]
        };
        let tries = ["reeve_tenant_up", "reeve_tenant_probe_seconds"];
        for name in tries {
            assert_eq!(shown(&results, name), [true, true, true], "{name}");
        }
        let long_ago = Instant::now().checked_sub(HOUR + Duration::from_secs(1));
        results.get_mut(&ends).unwrap().tried = long_ago;
        results.remove(&goes);
        for name in tries {
            assert_eq!(shown(&results, name), [true, false, false], "{name}");
        }
        for name in [
            "reeve_tenant_database_bytes",
            "reeve_tenant_schema_behind",
            "reeve_tenant_credential_age_seconds",
        ] {
            assert_eq!(shown(&results, name), [true, true, false], "{name}");
        }
    }

    #[test]
    fn a_scratch_tenant_has_no_series_while_it_exists_or_after_its_removal() {
        let metrics = Metrics::new();
        let id = TenantId::from_random(1);
        let active = facts_of(&id).unwrap();
        let scratch = TenantFacts { status: Status::Provisioning, ..active };
        // The health checks keep a removed tenant's result until their next round.
        for (facts, series) in [(Some(active), 5), (Some(scratch), 0), (None, 0)] {
            metrics.tenants.show([(id.clone(), tried())].into(), HOUR, |_| facts);
            assert_eq!(metrics.page().unwrap().matches(id.as_str()).count(), series, "{facts:?}");
        }
    }

    #[test]
    fn tenants_beyond_the_series_limit_are_counted() {
        let metrics = Metrics::new();
        let shown = |tenants: u64| {
            let results = (0..tenants).map(|number| (TenantId::from_random(number), tried()));
            metrics.tenants.show(results.collect(), HOUR, facts_of);
            let page = metrics.page().unwrap();
            let dropped =
                page.lines().find_map(|line| line.strip_prefix("reeve_metrics_tenant_series_dropped "));
            let dropped: u64 = dropped.unwrap().parse().unwrap();
            (page.matches("reeve_tenant_up{").count(), dropped)
        };
        assert_eq!(shown(5_003), (5_000, 3));
        assert_eq!(shown(5_000), (5_000, 0));
        let full = reeve_domain::group::CAPACITY_DEFAULT;
        assert_eq!(shown(full.into()), (full as usize, 0), "every tenant of a full group has metrics");
    }

    #[test]
    fn every_metric_matches_its_documentation() {
        let metrics = Metrics::new();
        metrics.tenants.show([(TenantId::from_random(1), tried())].into(), HOUR, facts_of);
        metrics.member.show(&Default::default());
        metrics.lags.show(vec![StandbyLag { name: "ward".to_owned(), bytes: 1, seconds: 0.5 }]);
        let page = metrics.page().unwrap();
        let series = page.matches("tenant=\"").count();
        assert!((1..=SERIES_MAX).contains(&series), "{series} series of one tenant:\n{page}");
        metrics.usage.show(&sample(1), true);
        metrics.streams.show(&[Lag {
            stream: "cdc_000000000001".to_owned(),
            tenant: "t_000000000001".to_owned(),
            bytes: Some(1),
            seconds: Some(1),
            is_failing: false,
        }]);
        let page = metrics.page().unwrap();
        let words = |mark: &str| -> BTreeMap<String, String> {
            let marked = page.lines().filter_map(|line| line.strip_prefix(mark)?.split_once(' '));
            marked.map(|(name, rest)| (name.to_owned(), rest.trim_end_matches('.').to_owned())).collect()
        };
        let (help, kind) = (words("# HELP "), words("# TYPE "));
        let row = |(name, what): (&String, &String)| match kind[name].as_str() {
            "info" => format!("| `{name}_info` | info | `version` | {what} |"),
            "counter" if name == "reeve_pg_errors" => {
                format!("| `{name}_total` | counter | `cause` | {what} |")
            }
            "counter" if name == "reeve_tenant_errors" => {
                format!("| `{name}_total` | counter | `tenant`, `cause` | {what} |")
            }
            "counter" if name.starts_with("reeve_tenant_") => {
                format!("| `{name}_total` | counter | `tenant` | {what} |")
            }
            kind if name.starts_with("reeve_agent_cdc_") => {
                format!("| `{name}` | {kind} | `stream`, `tenant` | {what} |")
            }
            kind if name.starts_with("reeve_agent_disk_") => {
                format!("| `{name}` | {kind} | `disk`, `store` | {what} |")
            }
            kind if name.starts_with("reeve_tenant_") => format!("| `{name}` | {kind} | `tenant` | {what} |"),
            kind if name.starts_with("reeve_pg_replication_") => {
                format!("| `{name}` | {kind} | `standby` | {what} |")
            }
            kind if name == "reeve_member_role" => format!("| `{name}` | {kind} | `role` | {what} |"),
            kind if ["reeve_pg_connections", "reeve_agent_integrity_databases"].contains(&name.as_str()) => {
                format!("| `{name}` | {kind} | `state` | {what} |")
            }
            kind => format!("| `{name}` | {kind} |  | {what} |"),
        };
        let shown: BTreeSet<String> = help.iter().map(row).collect();
        assert!(shown.len() > 8, "{page}");
        docs::check("reference/metrics.md", |text| docs::with_rows(text, "An agent", shown)).unwrap();
    }
}
