//! The leader is killed between the two steps of adding a node, and of removing one.
//!
//! The next leader finishes each change, and responses stay linearizable.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_local::{ProxyMode, until};

use crate::chaos_fleet::{ChaosFleet, NodeRole, SPARES, registry};
use crate::nemesis::{play_while, registers};

const TIMEOUT: Duration = Duration::from_secs(60);
/// A step needs a word to the others and back: they hear of the first after this time, of the second after three times
/// it. So long that a machine which is slow to notice still strikes between the two.
const SLOW: Duration = Duration::from_millis(200);
/// From the word that a change begins to the leader's end: between the two.
const INTO: Duration = Duration::from_millis(300);
/// What a leader writes that finds a change half done.
const FOUND_HALF_DONE: &str = "FinishJoint";

pub async fn play() -> Result<()> {
    let patient = registry().node_env("REEVE_REGISTRY_RAFT__PROFILE", "wan");
    let mut world = ChaosFleet::start(patient, 19).await?;
    let mut registers = registers(&world).await?;
    let played = play_while(&mut world, &mut registers, 19, async |world, registers| {
        for round in 1..=SPARES {
            let seen_before = count(world, "Promote")?;
            world.fleet.add_node().await?;
            kill_leader_in(world, "Promote", seen_before).await?;
            world.fleet.wait_whole().await?;
            registers.meet(&world.fleet);
            let gone = world.id(NodeRole::Follower).await?;
            let seen_before = count(world, "RemoveVoter")?;
            world.fleet.ask_to_remove(gone).await?;
            kill_leader_in(world, "RemoveVoter", seen_before).await?;
            let half_done = count(world, FOUND_HALF_DONE)?;
            world.fleet.forget_node(gone).await?;
            world.fleet.wait_whole().await?;
            registers.meet(&world.fleet);
            if half_done > 0 {
                println!("round {round}: {half_done} changes were found half done");
                return Ok(());
            }
        }
        ensure!(false, "no leader died between the two steps in {SPARES} rounds");
        Ok(())
    })
    .await?;
    played.verify()?;
    world.shutdown().await
}

/// Kills the leader in the middle of the first such change after so many, lets another one lead, and starts it again.
async fn kill_leader_in(world: &mut ChaosFleet, change: &str, seen_before: usize) -> Result<()> {
    let dead = world.id(NodeRole::Leader).await?;
    for node in world.fleet.nodes() {
        world.fleet.hops().set_around(&format!("n{}", node.id()), ProxyMode::Delay(SLOW));
    }
    until("the change to begin", TIMEOUT, async || Ok((count(world, change)? > seen_before).then_some(())))
        .await?;
    tokio::time::sleep(INTO).await;
    world.fleet.node(dead)?.kill9()?;
    world.fleet.hops().heal();
    world.fleet.leader().await?;
    world.fleet.node(dead)?.start()
}

/// How often the nodes have written a word down.
fn count(world: &ChaosFleet, needle: &str) -> Result<usize> {
    let mut found = 0;
    for node in world.fleet.nodes() {
        found += std::fs::read_to_string(node.log())?.matches(needle).count();
    }
    Ok(found)
}
