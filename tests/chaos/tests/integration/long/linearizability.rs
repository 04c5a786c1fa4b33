//! Reads and writes stay linearizable under faults.

use std::path::Path;

use anyhow::{Result, bail};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use reeve_chaos::chaos_fleet::{ChaosFleet, NodeRole, registry};
use reeve_chaos::faults::clock::Jump;
use reeve_chaos::faults::node::kill::KillTarget;
use reeve_chaos::faults::{Fault, PLAIN};
use reeve_chaos::nemesis::{play, registers};
use reeve_chaos::round;
use reeve_chaos::violation::is_broken;
use reeve_local::Builder;

const SEED: u64 = 7;
/// How many faults the test picks at random from `PLAIN`. The tests in `scenarios.rs` cover every fault in that list.
const FAULTS: usize = 9;
/// The maximum number of rounds for detecting an injected bug. Some bugs have a visible effect only by chance.
const ROUNDS_MAX: u64 = 40;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registers_stay_linearizable_under_faults() -> Result<()> {
    let mut faults = PLAIN.to_vec();
    faults.shuffle(&mut StdRng::seed_from_u64(SEED));
    faults.truncate(FAULTS);
    let mut world = ChaosFleet::start(registry(), SEED).await?;
    let mut registers = registers(&world).await?;
    let played = play(&mut world, &mut registers, &faults, SEED).await?;
    let completed = played.completed();
    println!("{completed} of {} operations answered, {faults:?}", played.seen.len());
    played.verify()?;
    world.shutdown().await
}

/// Runs one round as `make chaos` does, with faults that no other test combines. The faults are fixed instead of
/// random, so that adding a new kind of fault does not change what this test checks or how long it takes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registers_stay_linearizable_in_a_round_with_a_flipped_bit_and_an_upgrade() -> Result<()> {
    let faults = [
        Fault::Kill(KillTarget::Leader),
        Fault::FlipBit,
        Fault::ClockAlone(NodeRole::Follower, Jump::Back),
        Fault::Upgrade,
    ];
    round::play(&faults, SEED, Path::new(env!("CARGO_TARGET_TMPDIR"))).await
}

/// Runs rounds with an injected bug until the history or the nodes' states violate an invariant. A round that fails for
/// another reason fails the test.
async fn must_be_noticed(nodes: Builder, mutant: &str, faults: &[Fault]) -> Result<()> {
    let mut world = ChaosFleet::start(nodes.node_env("REEVE_MUTANT", mutant), SEED).await?;
    let mut registers = registers(&world).await?;
    for round in 0..ROUNDS_MAX {
        let played = play(&mut world, &mut registers, faults, SEED + round).await;
        let Err(found) = played.and_then(|played| played.verify()) else {
            continue;
        };
        if !is_broken(&found) {
            return Err(found.context(format!("{mutant}: round {round} could not finish")));
        }
        println!("{mutant}: round {round}\n{found:#}");
        return world.shutdown().await;
    }
    bail!("the checks missed the injected bug {mutant} in {ROUNDS_MAX} rounds")
}

/// Uses the WAN profile, so that neither slow links nor a slow machine triggers an election.
fn patient() -> Builder {
    registry().node_env("REEVE_REGISTRY_RAFT__PROFILE", "wan")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_catches_injected_bug_that_skips_the_read_index() -> Result<()> {
    must_be_noticed(patient(), "read_without_index", &[Fault::SlowEverybody]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_catches_injected_bug_that_reuses_a_revision() -> Result<()> {
    must_be_noticed(registry(), "reuse_revision", &[Fault::Kill(KillTarget::Leader)]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_catches_injected_bug_that_understates_staleness() -> Result<()> {
    must_be_noticed(registry(), "understate_age", &[Fault::Cut(NodeRole::Follower)]).await
}
