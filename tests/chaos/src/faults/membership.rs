//! Replaces a node while the cluster is under load.

use anyhow::Result;

use crate::chaos_fleet::{ChaosFleet, NodeRole};

/// Adds a node and waits until it is a voter. Then removes the node that `who` selects. Returns false if no spare node
/// is left.
pub async fn replace(world: &mut ChaosFleet, who: NodeRole) -> Result<bool> {
    if !world.fleet.can_grow() {
        return Ok(false);
    }
    world.fleet.add_node().await?;
    world.fleet.wait_all_ready().await?;
    let gone = world.id(who).await?;
    world.fleet.remove_node(gone).await?;
    world.disks.remove(&gone);
    world.fleet.wait_all_ready().await?;
    Ok(true)
}
