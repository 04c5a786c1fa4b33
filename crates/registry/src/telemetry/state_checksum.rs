//! Exports part of the hash of State as a metric, so that monitoring can compare the nodes' states.

use std::sync::Arc;
use std::time::{Duration, Instant};

use reeve_domain::Revision;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::NodeContext;
use crate::node::loops;
use reeve_consensus::{PublishedState, threads};

/// The minimum interval between hashes. Hashing reads every tenant, so it is not done for each change.
const EVERY: Duration = Duration::from_secs(15);
/// How often a starting node checks whether it is in contact with a quorum.
const QUORUM_EVERY: Duration = Duration::from_millis(250);
/// Hashing uses at most 1/`PART` of one core's time.
const PART: u32 = 100;

/// Periodically hashes the State, if it has changed since the previous hash.
pub(super) async fn run(node: NodeContext) {
    // Wait for a quorum first, so that hashing does not slow the node's startup.
    while node.consensus.staleness().is_none() {
        sleep(QUORUM_EVERY).await;
    }
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last: Option<Revision> = None;
    loop {
        ticks.tick().await;
        loops::begin_round();
        let began = Instant::now();
        let published = node.consensus.published();
        let revision = published.state.revision;
        if last == Some(revision) {
            continue;
        }
        let Some(checksum) = loops::in_background(move || of(&published)).await else {
            continue;
        };
        node.metrics.state_checksum.set(checksum);
        node.metrics.state_revision.set(revision.0 as i64);
        last = Some(revision);
        sleep((began.elapsed() * PART).saturating_sub(EVERY)).await;
    }
}

/// The first 48 bits of the State's hash. The hash is truncated because a Prometheus sample is an `f64`, which
/// represents integers exactly only up to 53 bits.
fn of(published: &Arc<PublishedState>) -> i64 {
    let hash = published.state.hash_in_pieces(threads::yield_cpu);
    hash[..6].iter().fold(0, |sum, byte| sum << 8 | i64::from(*byte))
}
