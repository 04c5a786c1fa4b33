//! Gracefully restarts all nodes, including the leader, one at a time.

use anyhow::Result;
use reeve_local::Fleet;

pub async fn rolling(fleet: &Fleet) -> Result<()> {
    for node in fleet.nodes() {
        node.stop().await?;
        node.start()?;
        fleet.wait_all_ready().await?;
    }
    Ok(())
}
