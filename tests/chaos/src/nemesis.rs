//! Injects one fault after another while clients read and write registers. Then heals the fleet and checks the history.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rand::RngExt;
use reeve_local::until;

use crate::chaos_fleet::ChaosFleet;
use crate::faults::{Fault, inject};
use crate::invariants::{nodes_agree, reads_report_staleness, revisions_unique_and_ordered};
use crate::linearizability::register::Register;
use crate::linearizability::{Verdict, check};
use crate::violation::Violation;
use crate::workloads::registers::{LocalRead, RegisterEvent, Registers};

const REGISTERS: usize = 3;
const CLIENTS: usize = 12;
/// How long a fault lasts: longer than an election, and shorter than a client's timeout.
const HURT_MS: std::ops::Range<u64> = 300..1_800;
const BETWEEN: Duration = Duration::from_millis(700);
/// A write and a read must succeed within this time after the faults are healed. The limit allows for a busy machine
/// with two cores.
const SERVES_WITHIN: Duration = Duration::from_secs(20);
/// The minimum number of completed operations for a meaningful run. A run continues until it reaches this number.
const COMPLETED_MIN: usize = 200;
const TIMEOUT: Duration = Duration::from_secs(120);

/// What the clients observed during one run.
pub struct RunHistory {
    pub seen: Vec<RegisterEvent>,
    pub local_reads: Vec<LocalRead>,
}

impl RunHistory {
    /// How many operations were answered.
    pub fn completed(&self) -> usize {
        self.seen.iter().filter(|event| event.response().is_some()).count()
    }

    /// Fails with a `Violation` if the history is not linearizable, or if a response reports a wrong revision or
    /// staleness. Fails with an ordinary error if the history cannot be checked because too many operations have an
    /// unknown outcome.
    pub fn verify(&self) -> Result<()> {
        match check::<Register>(&self.seen) {
            Verdict::Linearizable => {}
            Verdict::Not(found) => return Err(Violation(found.to_string()).into()),
            Verdict::Undecided { key } => {
                bail!("{key}: cannot check the history: too many outcomes are unknown")
            }
        }
        revisions_unique_and_ordered::verify(&self.seen)
            .and_then(|()| reads_report_staleness::verify(&self.seen, &self.local_reads))
            .map_err(Violation::found)
    }
}

/// Creates the registers for a run.
pub async fn registers(world: &ChaosFleet) -> Result<Registers> {
    Registers::make(&world.fleet, REGISTERS).await
}

/// Runs the workload while the faults are injected one after another.
pub async fn play(
    world: &mut ChaosFleet,
    registers: &mut Registers,
    faults: &[Fault],
    seed: u64,
) -> Result<RunHistory> {
    play_while(world, registers, seed, async |world, registers| {
        for fault in faults {
            tokio::time::sleep(BETWEEN).await;
            let long = Duration::from_millis(world.chance.random_range(HURT_MS));
            let began = registers.elapsed();
            let is_struck = inject(world, *fault, long).await.with_context(|| format!("{fault:?}"))?;
            let skipped = if is_struck { "" } else { ", skipped: this fleet does not support it" };
            println!("{began:9.3?} to {:9.3?}  {fault:?}{skipped}", registers.elapsed());
            registers.meet(&world.fleet);
        }
        Ok(())
    })
    .await
}

/// Runs the workload while `story` injects its faults. Afterwards all nodes must serve again and reach the same state.
pub async fn play_while(
    world: &mut ChaosFleet,
    registers: &mut Registers,
    seed: u64,
    story: impl AsyncFnOnce(&mut ChaosFleet, &Registers) -> Result<()>,
) -> Result<RunHistory> {
    let played = tell(world, registers, seed, story).await;
    // If the cluster stopped a node because the node's state diverged, report the divergence as the cause.
    played.map_err(|error| match nodes_agree::strayed(&world.fleet) {
        Some(found) => found.context(format!("{error:#}")),
        None => error,
    })
}

async fn tell(
    world: &mut ChaosFleet,
    registers: &mut Registers,
    seed: u64,
    story: impl AsyncFnOnce(&mut ChaosFleet, &Registers) -> Result<()>,
) -> Result<RunHistory> {
    registers.begin(&world.fleet).await?;
    let stop = Arc::new(AtomicBool::new(false));
    let mut players = registers.play(CLIENTS, seed, &stop);
    tokio::time::sleep(BETWEEN).await;
    story(world, registers).await?;
    registers.meet(&world.fleet);
    serves_again(registers).await?;
    world.fleet.wait_all_ready().await.context("after all faults were healed")?;
    // Keep the workload running a little longer, so that every recovered node serves some requests.
    tokio::time::sleep(BETWEEN).await;
    until("enough answers", TIMEOUT, async || Ok((registers.completed() >= COMPLETED_MIN).then_some(())))
        .await?;
    stop.store(true, Ordering::Relaxed);
    while let Some(ended) = players.join_next().await {
        ended?;
    }
    nodes_agree::hold(&world.fleet).await?;
    Ok(RunHistory { seen: registers.end(&world.fleet).await?, local_reads: registers.local_reads() })
}

/// Checks that a write and a read succeed within seconds after all faults have ended.
async fn serves_again(registers: &Registers) -> Result<()> {
    let healed = registers.elapsed();
    let served = until("a write and a read to succeed after the faults", SERVES_WITHIN, async || {
        Ok(registers.served(healed))
    })
    .await?;
    let took = served.saturating_sub(healed);
    println!("{healed:9.3?} to {served:9.3?}  faults healed; the fleet served again after {took:.3?}");
    Ok(())
}
