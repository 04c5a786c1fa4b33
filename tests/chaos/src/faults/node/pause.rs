//! Pauses a node for longer than an election takes, then resumes it.

use std::time::Duration;

use anyhow::Result;

use crate::chaos_fleet::{ChaosFleet, NodeRole};

/// The shortest pause. It lasts three election timeouts of the LAN profile.
const LONG_MIN: Duration = Duration::from_millis(1_200);

pub async fn inject(world: &mut ChaosFleet, who: NodeRole, long: Duration) -> Result<()> {
    let id = world.id(who).await?;
    let node = world.fleet.node(id)?;
    node.pause();
    tokio::time::sleep(long.max(LONG_MIN)).await;
    node.resume();
    Ok(())
}
