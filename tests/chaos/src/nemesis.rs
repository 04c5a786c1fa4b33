//! Injects faults in turn while the register workload runs, then heals the fleet and checks the history.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rand::Rng;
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
/// How long a fault lasts: longer than an election, and shorter than a client's patience.
const HURT_MS: std::ops::Range<u64> = 300..1_800;
const BETWEEN: Duration = Duration::from_millis(700);
/// From the last mending to an answered write and an answered read, on a busy machine of two cores.
const SERVES_WITHIN: Duration = Duration::from_secs(20);
/// Fewer answers would show little. A slow machine gets the time that it takes.
const COMPLETED_MIN: usize = 200;
const TIMEOUT: Duration = Duration::from_secs(120);

/// What the clients of a play saw.
pub struct RunHistory {
    pub seen: Vec<RegisterEvent>,
    pub glances: Vec<LocalRead>,
}

impl RunHistory {
    /// How many operations were answered.
    pub fn completed(&self) -> usize {
        self.seen.iter().filter(|event| event.response().is_some()).count()
    }

    /// Fails when no order explains what was seen, or an answer says of itself what is not so: a promise is broken.
    /// A history that nobody can judge breaks none, and fails as well.
    pub fn verify(&self) -> Result<()> {
        match check::<Register>(&self.seen) {
            Verdict::Linearizable => {}
            Verdict::Not(found) => return Err(Violation(found.to_string()).into()),
            Verdict::Undecided { key } => bail!("{key}: too much is unknown to decide"),
        }
        revisions_unique_and_ordered::verify(&self.seen)
            .and_then(|()| reads_report_staleness::verify(&self.seen, &self.glances))
            .map_err(Violation::found)
    }
}

/// The registers that are played on.
pub async fn registers(world: &ChaosFleet) -> Result<Registers> {
    Registers::make(&world.fleet, REGISTERS).await
}

/// Plays while the faults come one after the other.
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
            let skipped = if is_struck { "" } else { ", which this world has not got" };
            println!("{began:9.3?} to {:9.3?}  {fault:?}{skipped}", registers.elapsed());
            registers.meet(&world.fleet);
        }
        Ok(())
    })
    .await
}

/// Plays while a story is told; then everybody must serve again and come to the same.
pub async fn play_while(
    world: &mut ChaosFleet,
    registers: &mut Registers,
    seed: u64,
    story: impl AsyncFnOnce(&mut ChaosFleet, &Registers) -> Result<()>,
) -> Result<RunHistory> {
    let played = tell(world, registers, seed, story).await;
    // Whoever was stopped for its State is missed by all the rest: that is then the cause.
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
    world.fleet.wait_whole().await.context("after all was healed")?;
    // Whoever plays now must be served by every node that there is.
    tokio::time::sleep(BETWEEN).await;
    until("enough answers", TIMEOUT, async || Ok((registers.completed() >= COMPLETED_MIN).then_some(())))
        .await?;
    stop.store(true, Ordering::Relaxed);
    while let Some(ended) = players.join_next().await {
        ended?;
    }
    nodes_agree::hold(&world.fleet).await?;
    Ok(RunHistory { seen: registers.end(&world.fleet).await?, glances: registers.glances() })
}

/// Nothing is hurt any more: whoever asks now is answered within seconds.
async fn serves_again(registers: &Registers) -> Result<()> {
    let healed = registers.elapsed();
    let served =
        until("an answered write and an answered read after all was healed", SERVES_WITHIN, async || {
            Ok(registers.served(healed))
        })
        .await?;
    let took = served.saturating_sub(healed);
    println!("{healed:9.3?} to {served:9.3?}  healed, and it served again after {took:.3?}");
    Ok(())
}
