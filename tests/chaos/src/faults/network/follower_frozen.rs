//! Freezes a follower's links: nothing is delivered and nothing is refused.

use anyhow::{Context, Result};
use reeve_local::{Fleet, ProxyMode};

/// Freezes every link of one follower, and returns its id.
pub async fn inject(fleet: &Fleet) -> Result<u64> {
    let leader = fleet.leader().await?.id();
    let follower = fleet.nodes().iter().map(|node| node.id()).find(|id| *id != leader);
    let follower = follower.context("a fleet with a single node has no follower")?;
    fleet.hops().set_around(&format!("n{follower}"), ProxyMode::Freeze);
    Ok(follower)
}

/// Heals all links, and waits until every node is a voter.
pub async fn mend(fleet: &Fleet) -> Result<()> {
    fleet.hops().heal();
    fleet.wait_all_ready().await
}
