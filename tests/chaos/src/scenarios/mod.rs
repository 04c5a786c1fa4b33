//! Scripted scenarios. Each injects faults of one kind in a fixed order, and checks the invariants.
//!
//! `scenarios.rs` and `long/scenarios.rs` in `tests/integration` run them.

pub mod certificates_rotate;
pub mod clock_jumps;
pub mod clock_skew;
pub mod crash;
pub mod hot_key;
pub mod membership;
pub mod network;
pub mod resources;

use anyhow::Result;

use crate::chaos_fleet::{ChaosFleet, registry};
use crate::faults::Fault;
use crate::nemesis::{play, registers};

/// Runs the register workload during these faults, and checks that its history is linearizable.
async fn as_one_copy(seed: u64, faults: &[Fault]) -> Result<()> {
    let mut world = ChaosFleet::start(registry(), seed).await?;
    on(&mut world, seed, faults).await?;
    world.shutdown().await
}

async fn on(world: &mut ChaosFleet, seed: u64, faults: &[Fault]) -> Result<()> {
    let mut registers = registers(world).await?;
    let played = play(world, &mut registers, faults, seed).await?;
    let completed = played.completed();
    println!("{completed} of {} operations were answered", played.seen.len());
    played.verify()
}
