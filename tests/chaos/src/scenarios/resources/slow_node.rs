//! Pauses a node repeatedly, so that it runs for only a tenth of the time: first the leader, and then a follower.
//!
//! Responses stay correct, requests do not pile up in the slow node's memory, and all nodes reach the same state.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::chaos_fleet::NodeRole::{Follower, Leader};
use crate::chaos_fleet::{ChaosFleet, registry};
use crate::faults::node::slow;
use crate::nemesis::{play_while, registers};
use crate::probes::memory::resident_bytes;

const LONG: Duration = Duration::from_secs(4);
/// The limit for a node's resident memory during the fault.
const RESIDENT_MAX: u64 = 512 << 20;

pub async fn play() -> Result<()> {
    let mut world = ChaosFleet::start(registry(), 28).await?;
    let mut registers = registers(&world).await?;
    let played = play_while(&mut world, &mut registers, 28, async |world, _| {
        for who in [Leader, Follower] {
            slow::inject(world, who, LONG).await?;
            for node in world.fleet.nodes() {
                let resident = resident_bytes(node)?;
                ensure!(resident < RESIDENT_MAX, "node {} uses {resident} bytes of memory", node.id());
            }
            world.fleet.wait_all_ready().await?;
        }
        Ok(())
    })
    .await?;
    played.verify()?;
    world.shutdown().await
}
