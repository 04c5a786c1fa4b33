//! Kills one node, a majority or all nodes with SIGKILL.

use std::time::Duration;

use anyhow::Result;
use reeve_local::ProxyMode;

use crate::chaos_fleet::{ChaosFleet, NodeRole};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KillTarget {
    Leader,
    Follower,
    /// A majority that includes the leader.
    Majority,
    All,
}

/// The delay that is added to messages between nodes. It is short enough not to trigger an election.
const SLOW: Duration = Duration::from_millis(80);
/// How long the restarted nodes need to establish a leader while their messages are delayed by `SLOW`.
const SETTLED_MIN: Duration = Duration::from_secs(2);

pub async fn inject(world: &mut ChaosFleet, crowd: KillTarget, long: Duration) -> Result<()> {
    let leader = world.id(NodeRole::Leader).await?;
    let others = world.others(leader);
    let needed = others.len().div_ceil(2);
    let dead = match crowd {
        KillTarget::Leader => vec![leader],
        KillTarget::Follower => vec![world.id(NodeRole::Follower).await?],
        KillTarget::Majority => [leader].into_iter().chain(others.into_iter().take(needed)).collect(),
        KillTarget::All => [leader].into_iter().chain(others).collect(),
    };
    for id in &dead {
        world.fleet.node(*id)?.kill9()?;
    }
    // Skip the wait if all nodes are down, because the registry cannot change in that time.
    if crowd != KillTarget::All {
        tokio::time::sleep(long).await;
    }
    for id in &dead {
        world.fleet.node(*id)?.start()?;
    }
    Ok(())
}

/// Kills a follower, lets the other nodes continue, and then kills them too. The old leader and the outdated follower
/// restart first, and the up-to-date followers restart later.
///
/// While only the first two nodes run, messages between nodes are delayed. Client requests therefore arrive before
/// these two nodes know which entries are committed.
pub async fn all_to_rise_without_a_witness(world: &mut ChaosFleet, long: Duration) -> Result<()> {
    let leader = world.id(NodeRole::Leader).await?;
    let away = world.id(NodeRole::Follower).await?;
    world.fleet.node(away)?.kill9()?;
    tokio::time::sleep(long).await;
    let nodes = world.others(0);
    for id in nodes.iter().filter(|id| **id != away) {
        world.fleet.node(*id)?.kill9()?;
    }
    for (one, other) in nodes.iter().flat_map(|one| nodes.iter().map(move |other| (one, other))) {
        world.fleet.hops().set_link(*one, *other, ProxyMode::Delay(SLOW));
    }
    for id in [leader, away] {
        world.fleet.node(id)?.start()?;
    }
    tokio::time::sleep(long.max(SETTLED_MIN)).await;
    world.fleet.hops().heal();
    for id in nodes.iter().filter(|id| ![leader, away].contains(id)) {
        world.fleet.node(*id)?.start()?;
    }
    Ok(())
}
