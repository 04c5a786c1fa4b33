//! Stops all nodes gracefully, and later kills them all at the same time. After each restart, the nodes must recover
//! without help and without losing data.

use anyhow::Result;

use crate::chaos_fleet::{ChaosFleet, registry};
use crate::faults::Fault;
use crate::faults::node::kill::KillTarget;
use crate::nemesis::{play_while, registers};

pub async fn play() -> Result<()> {
    let mut world = ChaosFleet::start(registry(), 20).await?;
    let mut registers = registers(&world).await?;
    let played = play_while(&mut world, &mut registers, 20, async |world, _| {
        let stopping = world.fleet.nodes().iter().map(|node| node.stop());
        futures::future::try_join_all(stopping).await?;
        for node in world.fleet.nodes() {
            node.start()?;
        }
        world.fleet.wait_all_ready().await?;
        for _ in 0..2 {
            crate::faults::inject(world, Fault::Kill(KillTarget::All), Default::default()).await?;
            world.fleet.wait_all_ready().await?;
        }
        Ok(())
    })
    .await?;
    played.verify()?;
    world.shutdown().await
}
