//! One chaos round: starts a fleet, injects a list of faults in turn, then checks the results.

use std::path::Path;

use anyhow::{Context, Result};

use crate::chaos_fleet::ChaosFleet;
use crate::faults::Fault;
use crate::history::History;
use crate::invariants::{audit_chain_whole, timestamps_monotonic};
use crate::linearizability::history;
use crate::mixed_version::old_with_new_spares;
use crate::nemesis;

/// Runs one round, and saves its history in this folder.
pub async fn play(faults: &[Fault], seed: u64, folder: &Path) -> Result<()> {
    println!("seed {seed}: {faults:?}");
    let mut world = ChaosFleet::with_clocks(old_with_new_spares(), seed).await?;
    let fills_disks = faults.iter().any(|fault| matches!(fault, Fault::FillDisk(_)));
    if fills_disks && rustix::process::geteuid().is_root() {
        world.shrink_disks().await?;
    }
    let mut registers = nemesis::registers(&world).await?;
    let played = nemesis::play(&mut world, &mut registers, faults, seed).await?;
    println!("seed {seed}: {} operations, {} of them answered", played.seen.len(), played.completed());
    // Save the history before checking it, so that a failed check can be repeated later.
    let kept = folder.join(format!("chaos-{seed}.jsonl"));
    std::fs::create_dir_all(folder)?;
    std::fs::write(&kept, history::to_lines(&played.seen)?)?;
    let records = audit_chain_whole::observe(&world.fleet).await?;
    let verdict = played
        .verify()
        .and_then(|()| timestamps_monotonic::verify(&records).map(drop))
        .and_then(|()| audit_chain_whole::verify(&History::default(), &records));
    verdict.with_context(|| format!("the round's history is kept in {}", kept.display()))?;
    world.shutdown().await
}
