//! Scripted scenarios. Each injects faults of one kind in a fixed order, and checks the invariants.
//!
//! `tests/integration/scenarios.rs` runs all of them.

pub mod certificates_rotate;
pub mod clock_jumps;
pub mod clock_skew;
pub mod crash;
pub mod hot_key;
pub mod membership;
pub mod network;
pub mod resources;

use std::fs::OpenOptions;
use std::io::Write;

use anyhow::{Context, Result};

use crate::chaos_fleet::{ChaosFleet, registry};
use crate::faults::Fault;
use crate::nemesis::{play, registers};

/// Prints that a scenario cannot run on this machine, and lets the test pass. The output of a passing test is hidden,
/// so the notice is also appended to the file that `REEVE_NOT_PLAYED` names.
fn not_played(story: &str, why: &str) -> Result<()> {
    println!("not played: {story}: {why}");
    let Some(file) = std::env::var_os("REEVE_NOT_PLAYED") else {
        return Ok(());
    };
    let file = OpenOptions::new().create(true).append(true).open(file);
    let mut file = file.context("REEVE_NOT_PLAYED")?;
    Ok(file.write_all(format!("{story}: {why}\n").as_bytes())?)
}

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
