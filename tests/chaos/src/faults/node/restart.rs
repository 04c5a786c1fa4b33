//! Restarts each node gracefully in turn, including the leader.

use anyhow::Result;
use reeve_local::Fleet;

pub async fn rolling(fleet: &Fleet) -> Result<()> {
    for node in fleet.nodes() {
        node.stop().await?;
        node.start()?;
        fleet.wait_whole().await?;
    }
    Ok(())
}
