//! Graceful shutdown, which takes only as long as the work in flight.
//!
//! ```text
//! leadership handed over ─► no new calls; watches, sessions, waits end ─► calls under way end ─► peers' streams end
//! ```
//! Until the last step the node votes and follows, so that the calls under way, and the others, have a whole group.

use std::time::Duration;

use anyhow::Context;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use super::context::NodeContext;

/// Some of what runs, and the word that ends it.
#[derive(Clone, Default)]
pub(crate) struct TaskGroup {
    pub tasks: TaskTracker,
    pub stop: CancellationToken,
}

/// All that runs in a node.
#[derive(Default)]
pub(crate) struct NodeTasks {
    /// The door for clients.
    pub calls: TaskGroup,
    /// The doors for other nodes and for probes.
    pub peers: TaskGroup,
    pub loops: TaskGroup,
}

/// Ends all of it. What takes longer than `drain` is left behind.
pub(crate) async fn in_order(node: &NodeContext, parts: NodeTasks, drain: Duration) -> anyhow::Result<()> {
    info!("stopping: transferring leadership");
    node.consensus.leave().await;

    info!("stopping: no longer accepting calls");
    let limit = Instant::now() + drain;
    parts.calls.stop.cancel();
    parts.loops.stop.cancel();
    match parts.calls.ended(limit).await {
        true => info!("stopping: calls in progress have finished"),
        false => warn!("stopping: calls in progress did not finish in time"),
    }

    node.consensus.shutdown().await;
    parts.peers.stop.cancel();
    match parts.peers.ended(limit).await {
        true => info!("stopping: the streams of other nodes are closed"),
        false => warn!("stopping: streams of other nodes did not finish in time"),
    }
    if !parts.loops.ended(limit).await {
        warn!("stopping: a background task did not finish in time");
    }
    // What waits for it to be opened is in the log: no snapshot is made before the archive has it. What lies
    // before one that the leader sent is a gap after the next start, and is fetched from the others.
    if node.archive.is_open() {
        let flushed = node.archive.flush_durable();
        flushed.context("the archive was not flushed")?;
    }
    info!("stopped");
    Ok(())
}

impl TaskGroup {
    /// Whether all of it has ended before the limit.
    async fn ended(&self, limit: Instant) -> bool {
        self.tasks.close();
        timeout_at(limit, self.tasks.wait()).await.is_ok()
    }
}
