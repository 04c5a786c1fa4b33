//! A fleet with the fake clocks and small disks that some faults need.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use reeve_local::{Builder, Fleet};

use crate::faults::clock::Clocks;
use crate::faults::disk::full::SmallDisk;

/// The number of nodes that may be added during one run.
pub const SPARES: u64 = 3;

pub struct ChaosFleet {
    pub fleet: Fleet,
    /// The fake clocks; `None` if the nodes use the machine's clock.
    pub clocks: Option<Clocks>,
    /// The small disks, by node id.
    pub disks: BTreeMap<u64, SmallDisk>,
    /// The seeded source of all random choices.
    pub chance: StdRng,
}

/// Selects a node by its current role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    Leader,
    Follower,
}

/// A registry without agents.
pub fn registry() -> Builder {
    let no_regions: [&str; 0] = [];
    // The nodes compare their states continuously. If a node stops because its state differs, the run fails.
    let settings = toml::toml! {
        [raft]
        compare_ms = 200
        [disk]
        reserve_mb = 8
        ballast_mb = 0
        // Keep the drain timeout short. A node that shuts down always waits for the full timeout, because its peers
        // keep their streams open. The timeout is still long enough for the client calls in these tests.
        [runtime]
        drain_ms = 1_000
    };
    Fleet::builder().regions(no_regions).node_settings(settings).spares(SPARES)
}

impl ChaosFleet {
    /// Starts a fleet with the machine's clock.
    pub async fn start(builder: Builder, seed: u64) -> Result<ChaosFleet> {
        Ok(ChaosFleet {
            fleet: builder.start().await?,
            clocks: None,
            disks: BTreeMap::new(),
            chance: StdRng::seed_from_u64(seed),
        })
    }

    /// Starts a fleet whose nodes have fake clocks.
    pub async fn with_clocks(builder: Builder, seed: u64) -> Result<ChaosFleet> {
        let clocks = Clocks::new()?;
        let world = ChaosFleet::start(clocks.plant(builder), seed).await?;
        Ok(ChaosFleet { clocks: Some(clocks), ..world })
    }

    /// Moves each node to its own small disk. Needs root.
    pub async fn shrink_disks(&mut self) -> Result<()> {
        for node in self.fleet.nodes() {
            node.stop().await?;
            self.disks.insert(node.id(), SmallDisk::below(node)?);
            node.start()?;
            self.fleet.wait_all_ready().await?;
        }
        Ok(())
    }

    /// The id of the leader, or of a random follower.
    pub async fn id(&mut self, who: NodeRole) -> Result<u64> {
        let leader = self.fleet.leader().await?.id();
        if who == NodeRole::Leader {
            return Ok(leader);
        }
        let others = self.others(leader);
        let drawn = others.choose(&mut self.chance).copied();
        drawn.context("a fleet with one node has no follower")
    }

    /// The ids of all nodes except `than`.
    pub fn others(&self, than: u64) -> Vec<u64> {
        let ids = self.fleet.nodes().iter().map(|node| node.id());
        ids.filter(|id| *id != than).collect()
    }

    /// A random boolean.
    pub fn flip(&mut self) -> bool {
        self.chance.random()
    }

    pub async fn shutdown(self) -> Result<()> {
        self.fleet.shutdown().await
    }
}
