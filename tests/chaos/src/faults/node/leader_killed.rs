//! Kills the leader with SIGKILL, waits for a new leader, and restarts the killed node.

use anyhow::{Result, ensure};
use reeve_local::Fleet;

/// Gives back who died and who leads instead.
pub async fn inject(fleet: &Fleet) -> Result<(u64, u64)> {
    let dead = fleet.leader().await?;
    dead.kill9()?;
    let new_leader = fleet.leader().await?.id();
    ensure!(new_leader != dead.id(), "node {new_leader} leads although it is dead");
    Ok((dead.id(), new_leader))
}

/// Starts the dead node and waits until everybody votes again.
pub async fn mend(fleet: &Fleet, dead: u64) -> Result<()> {
    fleet.node(dead)?.start()?;
    fleet.wait_whole().await
}
