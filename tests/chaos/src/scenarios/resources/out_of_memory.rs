//! The OOM killer kills a node that is busy writing snapshots: first the leader, and then a follower.
//!
//! No acknowledged write is lost, no partial snapshot is loaded, and the node restarts from its data folder.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_local::until;

use crate::chaos_fleet::NodeRole::{Follower, Leader};
use crate::chaos_fleet::{ChaosFleet, registry};
use crate::faults::node::out_of_memory::{self, MemoryCgroup};
use crate::nemesis::{play_while, registers};

const TIMEOUT: Duration = Duration::from_secs(120);

pub async fn play() -> Result<()> {
    if let Some(why) = out_of_memory::missing() {
        return Ok(reeve_support::skip(&why)?);
    }
    let busy = registry()
        .node_env("REEVE_REGISTRY_RAFT__SNAPSHOT_ENTRIES", "20")
        .node_env("REEVE_REGISTRY_RAFT__TRAILING_ENTRIES", "10");
    let mut world = ChaosFleet::start(busy, 27).await?;
    let mut registers = registers(&world).await?;
    let played = play_while(&mut world, &mut registers, 27, async |world, _| {
        for who in [Leader, Follower] {
            let id = world.id(who).await?;
            let node = world.fleet.node(id)?;
            let group = MemoryCgroup::around(node)?;
            until("the node to be OOM-killed", TIMEOUT, async || Ok((!node.is_running()).then_some(())))
                .await?;
            ensure!(node.exit_code().is_none(), "the node exited by itself: {:?}", node.exit_code());
            ensure!(group.ended()? > 0, "the node was not killed by the OOM killer");
            drop(group);
            node.start()?;
            world.fleet.wait_all_ready().await.context("after the memory limit was removed")?;
        }
        Ok(())
    })
    .await?;
    played.verify()?;
    world.shutdown().await
}
