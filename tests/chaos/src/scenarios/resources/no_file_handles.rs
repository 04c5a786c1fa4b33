//! A node runs out of file descriptors while its connections break: first the leader, and then a follower.
//!
//! Responses stay correct, and all nodes recover when descriptors are available again. A node may exit only if it has
//! to truncate its Raft log, which requires opening a file. Its exit status must then indicate a temporary failure.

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
            // Break the connections, because reconnecting needs new file descriptors.
            let id = world.id(who).await?;
            world.fleet.hops().strand_around(&format!("n{id}"));
            let was_restarted = file_descriptors::inject(world, who, LONG).await?;
            world.fleet.wait_all_ready().await?;
            let exited = pids.iter().zip(self::pids(world)).filter(|(old, new)| *old != new);
            ensure!(exited.count() == usize::from(was_restarted), "another node exited");
            if was_restarted {
                let log = std::fs::read_to_string(world.fleet.node(id)?.log())?;
                ensure!(log.contains("the log cannot grow"), "node {id} exited for another reason");
            }
        }
        Ok(())
    })
    .await?;
    played.verify()?;
    world.shutdown().await
}

fn pids(world: &ChaosFleet) -> Vec<Option<i32>> {
    world.fleet.nodes().iter().map(|node| node.pid()).collect()
}
