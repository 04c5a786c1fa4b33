//! Upgrades the nodes to the next release, one at a time. The cluster version rises after the last node has restarted.

use anyhow::Result;
use reeve_local::Fleet;

use crate::mixed_version::{NEW, change, cluster, raised};

/// Returns false if the fleet was already upgraded.
pub async fn rolling(fleet: &Fleet) -> Result<bool> {
    // An operator would upgrade only a cluster whose nodes are all healthy.
    fleet.wait_all_ready().await?;
    if cluster(fleet.leader().await?).await?.cluster_version == NEW {
        return Ok(false);
    }
    for node in fleet.nodes() {
        change(fleet, node.id(), NEW).await?;
    }
    raised(fleet).await?;
    Ok(true)
}
