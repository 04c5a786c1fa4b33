//! The leader, then a follower, runs out of file descriptors while connections break.
//!
//! Responses stay correct, no node exits, and all recover when descriptors are available again.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::chaos_fleet::NodeRole::{Follower, Leader};
use crate::chaos_fleet::{ChaosFleet, registry};
use crate::faults::node::file_descriptors;
use crate::nemesis::{play_while, registers};

const LONG: Duration = Duration::from_millis(1_500);

pub async fn play() -> Result<()> {
    let mut world = ChaosFleet::start(registry(), 22).await?;
    let mut registers = registers(&world).await?;
    let played = play_while(&mut world, &mut registers, 22, async |world, _| {
        for who in [Leader, Follower] {
            let pids = pids(world);
            // What is dialled anew needs a handle that is not there.
            let id = world.id(who).await?;
            world.fleet.hops().strand_around(&format!("n{id}"));
            file_descriptors::strike(world, who, LONG).await?;
            world.fleet.wait_whole().await?;
            ensure!(pids == self::pids(world), "a node has ended");
        }
        Ok(())
    })
    .await?;
    played.judge()?;
    world.shutdown().await
}

fn pids(world: &ChaosFleet) -> Vec<Option<i32>> {
    world.fleet.nodes().iter().map(|node| node.pid()).collect()
}
