//! Adds one node and removes another under load.

use anyhow::Result;

use crate::chaos_fleet::{ChaosFleet, NodeRole};

/// Adds a node, and removes another once the new one is a voter. Returns false if no spare node is left.
pub async fn replace(world: &mut ChaosFleet, who: NodeRole) -> Result<bool> {
    if !world.fleet.can_grow() {
        return Ok(false);
    }
    world.fleet.add_node().await?;
    world.fleet.wait_whole().await?;
    let gone = world.id(who).await?;
    world.fleet.remove_node(gone).await?;
    world.disks.remove(&gone);
    world.fleet.wait_whole().await?;
    Ok(true)
}
