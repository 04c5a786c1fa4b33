//! Replaces the current leader with a new node, twice. Clients keep working, no node id is reused, and responses stay
//! linearizable.

use anyhow::{Result, ensure};

use crate::chaos_fleet::{ChaosFleet, NodeRole, registry};
use crate::faults::membership;
use crate::nemesis::{play_while, registers};

pub async fn play() -> Result<()> {
    let mut world = ChaosFleet::start(registry(), 18).await?;
    let mut registers = registers(&world).await?;
    let played = play_while(&mut world, &mut registers, 18, async |world, registers| {
        for _ in 0..2 {
            let before: Vec<u64> = world.others(0);
            ensure!(membership::replace(world, NodeRole::Leader).await?, "no node is left to be added");
            registers.meet(&world.fleet);
            let after = world.others(0);
            ensure!(after.iter().max() > before.iter().max(), "an id was reused: {before:?}, {after:?}");
            ensure!(after.len() == before.len(), "{after:?}");
        }
        Ok(())
    })
    .await?;
    played.verify()?;
    world.shutdown().await
}
