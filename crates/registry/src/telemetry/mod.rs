//! A node's logging and metrics.
//!
//! ```text
//! calls, proposals, flushes ─► counters, histograms ─┐
//! gauges (State, status: each second) ───────────────┼─► /metrics ─► deploy/prometheus/*.rules.yml ─► docs/runbooks
//! disk, checksum, chains (periodically) ─────────────┘
//! ```

mod audit_chains;
mod audit_stores;
mod backups;
mod disk;
mod flush_latency;
mod gauge_table;
mod gauges;
mod logs;
mod metrics;
mod replication;
mod state_checksum;
mod streams;
mod webhooks;

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::time::SystemTime;

use reeve_pki::Credentials;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use logs::init;
pub use metrics::{BackupFailure, Metrics, RpcCall};

use crate::NodeContext;

/// Starts the tasks that update the gauges. They stop when `stop` is cancelled.
pub fn spawn(
    node: &NodeContext,
    credentials: Credentials,
    data_dir: PathBuf,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) {
    let stop = || stop.clone();
    tasks.spawn(stop().run_until_cancelled_owned(gauges::run(node.clone(), credentials)));
    tasks.spawn(stop().run_until_cancelled_owned(disk::run(node.metrics.clone(), data_dir)));
    tasks.spawn(stop().run_until_cancelled_owned(state_checksum::run(node.clone())));
    tasks.spawn(stop().run_until_cancelled_owned(audit_chains::run(node.clone())));
}

/// Converts a time to whole seconds since 1970, the unit of Prometheus timestamps.
fn seconds(at: SystemTime) -> i64 {
    let since = at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}
