//! Exports part of the hash of State, so that nodes can be compared from outside.

use std::sync::Arc;
use std::time::{Duration, Instant};

use reeve_domain::Revision;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::NodeContext;
use reeve_consensus::PublishedState;
use reeve_consensus::threads;

/// The hash reads every tenant: a busy state is not hashed for each change.
const EVERY: Duration = Duration::from_secs(15);
/// How often a node that starts looks whether it has heard a quorum.
const QUORUM_EVERY: Duration = Duration::from_millis(250);
/// Of the time of one core a large state takes no more than this part.
const PART: u32 = 100;

/// Hashes the state when it has changed since the last time.
pub(super) async fn run(node: NodeContext) {
    // Not at once: who waits for a node that starts comes first.
    while node.consensus.staleness().is_none() {
        sleep(QUORUM_EVERY).await;
    }
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last: Option<Revision> = None;
    loop {
        ticks.tick().await;
        let began = Instant::now();
        let published = node.consensus.published();
        let revision = published.state.revision;
        if last == Some(revision) {
            continue;
        }
        let Ok(checksum) = threads::in_background(move || of(&published)).await else {
            continue;
        };
        node.metrics.state_checksum.set(checksum);
        node.metrics.state_revision.set(revision.0 as i64);
        last = Some(revision);
        sleep((began.elapsed() * PART).saturating_sub(EVERY)).await;
    }
}

/// 48 bits of the hash: Prometheus keeps a number in 53.
fn of(published: &Arc<PublishedState>) -> i64 {
    let hash = published.state.hash_in_pieces(threads::give_way);
    hash[..6].iter().fold(0, |sum, byte| sum << 8 | i64::from(*byte))
}
