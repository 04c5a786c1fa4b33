//! Exports the metrics of a `Fleet` to Prometheus. The values are read at scrape time.

use std::{
    fmt,
    sync::{Arc, Weak},
    time::Instant,
};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter, gauge::ConstGauge},
    registry::Registry,
};

use crate::Fleet;
use crate::fleet::FleetInner;
use crate::pools::PoolCounters;
use crate::stats::counters::{Outcome, Source};
use crate::stats::latency::LatencyHistogram;

const SOURCES: [(Source, &str); 3] =
    [(Source::Memory, "memory"), (Source::Registry, "registry"), (Source::Fallback, "fallback")];
const OUTCOMES: [(Outcome, &str); 4] = [
    (Outcome::Served, "served"),
    (Outcome::Unknown, "unknown"),
    (Outcome::NotServing, "not_serving"),
    (Outcome::Failed, "failed"),
];

impl Fleet {
    /// Registers this `Fleet`'s metrics in the service's Prometheus registry. They are exported until the `Fleet` is
    /// dropped. No metric label identifies a tenant.
    ///
    /// | Metric | Labels | Meaning |
    /// |---|---|---|
    /// | `reeve_client_resolves_total` | `source` `outcome` | tenant lookups, by source (`memory`, `registry`, `fallback`) and outcome (`served`, `unknown`, `not_serving`, `failed`) |
    /// | `reeve_client_tenant_mismatches_total` | | requests rejected because they named two different tenants |
    /// | `reeve_client_watch_connected` | | 1 while changes are streamed from a node |
    /// | `reeve_client_cache_entries` | | cached selectors, including those that match no tenant |
    /// | `reeve_client_cache_staleness_seconds` | | time since the cache was last confirmed to be current; absent until the first confirmation |
    /// | `reeve_client_pools` | | pools kept open |
    /// | `reeve_client_pool_connections` | `state` | connections of all pools, by state (`idle`, `in_use`) |
    /// | `reeve_client_resolve_duration_seconds` | | duration of lookups that went to a registry node |
    /// | `reeve_client_hedges_asked_total` | | calls that were also sent to a second node |
    /// | `reeve_client_hedges_won_total` | | hedged calls that the second node answered |
    /// | `reeve_client_pool_open_duration_seconds` | | time to open a pool, including fetching its password and waiting for the connection budget |
    /// | `reeve_client_pool_waits_total` | `wanted` | pool requests that waited for the connection budget (`room`) or found every connection in use (`session`) |
    /// | `reeve_client_pool_evictions_total` | `reason` | pools closed to free connections for another tenant (`room`) or after a change of server or password (`superseded`) |
    /// | `reeve_client_sessions_opened_total` | | PostgreSQL connections opened |
    /// | `reeve_client_session_reset_duration_seconds` | | time to reset a connection's session state after use |
    ///
    /// docs/reference/metrics.md lists the type of each metric. The time to open a PostgreSQL connection is not
    /// measured, because sqlx does not report when it starts to connect.
    pub fn register_metrics(&self, registry: &mut Registry) {
        registry.register_collector(Box::new(FleetCollector(Arc::downgrade(self.inner()))));
    }
}

/// Collects a `Fleet`'s metrics at scrape time. It holds a weak reference, so the `Fleet` can still be dropped.
struct FleetCollector(Weak<FleetInner>);

impl fmt::Debug for FleetCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FleetCollector")
    }
}

impl Collector for FleetCollector {
    fn encode(&self, mut to: DescriptorEncoder) -> Result<(), fmt::Error> {
        let Some(inner) = self.0.upgrade() else {
            return Ok(());
        };
        let counts = inner.counts();
        let help = "tenant lookups, by source and outcome";
        let mut family = to.encode_descriptor("reeve_client_resolves", help, None, MetricType::Counter)?;
        for (source, source_name) in SOURCES {
            for (outcome, outcome_name) in OUTCOMES {
                let labels = [("source", source_name), ("outcome", outcome_name)];
                let count = ConstCounter::new(counts.resolves(source, outcome));
                count.encode(family.encode_family(&labels)?)?;
            }
        }
        let help = "requests rejected because they named two different tenants";
        counter(&mut to, "tenant_mismatches", help, counts.mismatches())?;

        let is_watching = i64::from(counts.is_watching());
        gauge(&mut to, "watch_connected", "1 while changes are streamed from a node", is_watching)?;
        let entries = whole(inner.cache().len());
        gauge(&mut to, "cache_entries", "cached selectors, including those that match no tenant", entries)?;
        if let Some(confirmed) = inner.cache().confirmed_at() {
            let age = Instant::now().saturating_duration_since(confirmed).as_secs_f64();
            let help = "time since the cache was last confirmed to be current";
            let name = "reeve_client_cache_staleness_seconds";
            let family = to.encode_descriptor(name, help, None, MetricType::Gauge)?;
            ConstGauge::new(age).encode(family)?;
        }
        let sizes = inner.pools().sizes();
        gauge(&mut to, "pools", "pools kept open", whole(sizes.pools))?;
        let help = "connections of all pools";
        let name = "reeve_client_pool_connections";
        let mut family = to.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (state, count) in [("idle", sizes.idle), ("in_use", sizes.in_use)] {
            let labels = [("state", state)];
            ConstGauge::new(whole(count)).encode(family.encode_family(&labels)?)?;
        }
        calls(&mut to, &inner)?;
        sessions(&mut to, inner.pools().tally())
    }
}

/// Encodes the metrics of calls to the registry.
fn calls(to: &mut DescriptorEncoder, inner: &FleetInner) -> Result<(), fmt::Error> {
    let help = "duration of lookups that went to a registry node";
    histogram(to, "resolve_duration_seconds", help, &inner.counts().resolve_latency)?;
    let [sent, won] = inner.hedges();
    let help = "calls that were also sent to a second node";
    counter(to, "hedges_asked", help, sent)?;
    counter(to, "hedges_won", "hedged calls that the second node answered", won)
}

/// Encodes the metrics of the pools.
fn sessions(to: &mut DescriptorEncoder, tally: &PoolCounters) -> Result<(), fmt::Error> {
    let help = "time to open a pool, including fetching its password and waiting for the connection budget";
    histogram(to, "pool_open_duration_seconds", help, &tally.openings)?;
    let help = "pool requests that waited for the connection budget or found every connection in use";
    let name = "reeve_client_pool_waits";
    let mut family = to.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (wanted, count) in [("room", tally.capacity_waits()), ("session", tally.session_waits())] {
        let labels = [("wanted", wanted)];
        ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
    }
    let help = "pools closed to free connections for another tenant, or after a change of server or password";
    let name = "reeve_client_pool_evictions";
    let mut family = to.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (reason, count) in [("room", tally.evicted()), ("superseded", tally.superseded())] {
        let labels = [("reason", reason)];
        ConstCounter::new(count).encode(family.encode_family(&labels)?)?;
    }
    let opened = tally.sessions();
    counter(to, "sessions_opened", "PostgreSQL connections opened", opened)?;
    let help = "time to reset a connection's session state after use";
    histogram(to, "session_reset_duration_seconds", help, &tally.resets)
}

fn histogram(
    to: &mut DescriptorEncoder,
    name: &str,
    help: &str,
    times: &LatencyHistogram,
) -> Result<(), fmt::Error> {
    let name = format!("reeve_client_{name}");
    let family = to.encode_descriptor(&name, help, None, MetricType::Histogram)?;
    times.shown().encode(family)
}

fn counter(to: &mut DescriptorEncoder, name: &str, help: &str, count: u64) -> Result<(), fmt::Error> {
    let name = format!("reeve_client_{name}");
    let family = to.encode_descriptor(&name, help, None, MetricType::Counter)?;
    ConstCounter::new(count).encode(family)
}

fn gauge(to: &mut DescriptorEncoder, name: &str, help: &str, value: i64) -> Result<(), fmt::Error> {
    let name = format!("reeve_client_{name}");
    let family = to.encode_descriptor(&name, help, None, MetricType::Gauge)?;
    ConstGauge::new(value).encode(family)
}

fn whole(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
