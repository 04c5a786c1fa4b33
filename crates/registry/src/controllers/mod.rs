//! Control loops that run on the leader, each a thin wrapper around a planner in `reeve_domain`.
//!
//! ```text
//! State + heartbeats + now ──► plan ──► leadership confirmed? ──► propose
//! ```
//! Most controllers act only by proposing Raft commands. The exceptions are `checkpoints`, which also writes to the
//! audit store, and `sessions`, which calls the identity provider. In audit records, the controllers appear as the
//! actor `pilot`.

mod alerts;
mod backups;
mod ca;
mod checkpoints;
mod cluster_version;
mod database_stats;
mod ended_streams;
mod error_counts;
mod evacuations;
mod history_cache;
mod integrity;
mod keys;
mod liveness;
mod location_history;
mod maintenance;
mod migrations;
mod operations;
mod partial_streams;
mod replication;
mod replication_reports;
mod rotation;
mod rounds;
mod sessions;
mod silence;
mod usage;

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use reeve_domain::{Stamp, State};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use database_stats::{DatabaseSample, DatabaseStatsTracker};
pub use error_counts::{ask_for_errors, compare_errors, tenant_errors};
pub use integrity::IntegrityTracker;
pub use liveness::{AgentHeartbeat, LivenessTracker};
pub use replication::advance_replication;
pub use replication_reports::ReplicationTracker;
pub use usage::UsageTracker;

use crate::NodeContext;
use crate::config::Rotation;

/// Starts all controllers. They stop when `stop` is cancelled.
pub fn spawn(node: &NodeContext, rotation: Rotation, tasks: &TaskTracker, stop: &CancellationToken) {
    tasks.spawn(alerts::run(node.clone(), stop.clone()));
    tasks.spawn(backups::run(node.clone(), stop.clone()));
    tasks.spawn(ca::run(node.clone(), stop.clone()));
    tasks.spawn(checkpoints::run(node.clone(), stop.clone()));
    tasks.spawn(ended_streams::run(node.clone(), stop.clone()));
    tasks.spawn(error_counts::run(node.clone(), stop.clone()));
    tasks.spawn(evacuations::run(node.clone(), stop.clone()));
    tasks.spawn(integrity::run(node.clone(), stop.clone()));
    tasks.spawn(keys::run(node.clone(), stop.clone()));
    tasks.spawn(location_history::run(node.clone(), stop.clone()));
    tasks.spawn(maintenance::run(node.clone(), stop.clone()));
    tasks.spawn(migrations::run(node.clone(), stop.clone()));
    tasks.spawn(operations::run(node.clone(), stop.clone()));
    tasks.spawn(replication::run(node.clone(), stop.clone()));
    tasks.spawn(rotation::run(node.clone(), rotation, stop.clone()));
    tasks.spawn(sessions::run(node.clone(), stop.clone()));
    tasks.spawn(silence::run(node.clone(), stop.clone()));
    tasks.spawn(usage::run(node.clone(), stop.clone()));
    tasks.spawn(cluster_version::run(node.clone(), stop.clone()));
    tasks.spawn(liveness::refresh(node.liveness.clone(), stop.clone()));
}

/// The leader's time: the system clock, or the State's clock if that is later.
pub fn now(state: &State) -> Stamp {
    wall().max(state.clock)
}

/// The system clock.
pub fn wall() -> Stamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Stamp(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

type Shared<T> = Arc<parking_lot::Mutex<T>>;
