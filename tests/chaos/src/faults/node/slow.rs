//! Lets a node run for only a tenth of the time, so that it is slow to apply entries, flush, respond and vote.

use std::time::{Duration, Instant};

use anyhow::Result;

use crate::chaos_fleet::{ChaosFleet, NodeRole};

const RUNS: Duration = Duration::from_millis(5);
/// The length of each pause. It is shorter than the other nodes' timeouts, so they see the node as slow rather than
/// dead.
const STANDS: Duration = Duration::from_millis(45);

pub async fn inject(world: &mut ChaosFleet, who: NodeRole, long: Duration) -> Result<()> {
    let id = world.id(who).await?;
    let node = world.fleet.node(id)?;
    let end = Instant::now() + long;
    while Instant::now() < end {
        node.pause();
        tokio::time::sleep(STANDS).await;
        node.resume();
        tokio::time::sleep(RUNS).await;
    }
    Ok(())
}
