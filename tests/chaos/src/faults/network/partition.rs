//! Cuts links between nodes: in both directions, in one direction, or intermittently.
//!
//! Only `isolate` also cuts off clients. With the other faults, clients reach every node, even a partitioned leader.

use std::time::{Duration, Instant};

use anyhow::Result;
use reeve_local::ProxyMode;

use crate::chaos_fleet::{ChaosFleet, NodeRole};

const FLAP_EVERY: Duration = Duration::from_millis(100);

/// Cuts a node off from the other nodes, in both directions.
pub async fn cut(world: &mut ChaosFleet, who: NodeRole, long: Duration) -> Result<()> {
    let id = world.id(who).await?;
    apart(world, id, ProxyMode::Cut);
    tokio::time::sleep(long).await;
    world.fleet.hops().heal();
    Ok(())
}

/// Cuts a node off from the other nodes and from clients.
pub async fn isolate(world: &mut ChaosFleet, who: NodeRole, long: Duration) -> Result<()> {
    let id = world.id(who).await?;
    world.fleet.hops().set_around(&format!("n{id}"), ProxyMode::Cut);
    tokio::time::sleep(long).await;
    world.fleet.hops().heal();
    Ok(())
}

/// Drops all messages from the other nodes to one node. The messages that this node sends still arrive.
pub async fn hears_nobody(world: &mut ChaosFleet, who: NodeRole, long: Duration) -> Result<()> {
    let id = world.id(who).await?;
    for other in world.others(id) {
        world.fleet.hops().silence(other, id);
    }
    tokio::time::sleep(long).await;
    world.fleet.hops().heal();
    Ok(())
}

/// Drops all messages from one node to the other nodes. This node still receives their messages.
pub async fn reaches_nobody(world: &mut ChaosFleet, who: NodeRole, long: Duration) -> Result<()> {
    let id = world.id(who).await?;
    for other in world.others(id) {
        world.fleet.hops().silence(id, other);
    }
    tokio::time::sleep(long).await;
    world.fleet.hops().heal();
    Ok(())
}

/// Cuts the link between the leader and one follower. Both still reach the third node.
pub async fn bridge(world: &mut ChaosFleet, long: Duration) -> Result<()> {
    let leader = world.id(NodeRole::Leader).await?;
    let bridge = world.id(NodeRole::Follower).await?;
    let ends: Vec<u64> = world.others(bridge);
    for one in &ends {
        for other in ends.iter().filter(|other| one < *other) {
            world.fleet.hops().set_between(*one, *other, ProxyMode::Cut);
        }
    }
    debug_assert!(ends.contains(&leader));
    tokio::time::sleep(long).await;
    world.fleet.hops().heal();
    Ok(())
}

/// Alternately cuts and heals a node's links to the other nodes. The links change state ten times a second.
pub async fn flap(world: &mut ChaosFleet, who: NodeRole, long: Duration) -> Result<()> {
    let id = world.id(who).await?;
    let end = Instant::now() + long;
    while Instant::now() < end {
        for mode in [ProxyMode::Cut, ProxyMode::Pass] {
            apart(world, id, mode);
            tokio::time::sleep(FLAP_EVERY).await;
        }
    }
    world.fleet.hops().heal();
    Ok(())
}

fn apart(world: &ChaosFleet, id: u64, mode: ProxyMode) {
    for other in world.others(id) {
        world.fleet.hops().set_between(id, other, mode);
    }
}
