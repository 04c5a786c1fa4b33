//! Kills the leader with SIGKILL, waits for a new leader, and restarts the killed node.

use anyhow::{Result, ensure};
use reeve_local::Fleet;

/// Returns the ids of the killed leader and of the new one.
pub async fn inject(fleet: &Fleet) -> Result<(u64, u64)> {
    let dead = fleet.leader().await?;
    dead.kill9()?;
    let new_leader = fleet.leader().await?.id();
    ensure!(new_leader != dead.id(), "node {new_leader} is the leader although it was killed");
    Ok((dead.id(), new_leader))
}

/// Restarts the killed node, and waits until every node is a voter.
pub async fn mend(fleet: &Fleet, dead: u64) -> Result<()> {
    fleet.node(dead)?.start()?;
    fleet.wait_all_ready().await
}
