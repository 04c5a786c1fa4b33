//! Makes the leader's clock jump by an hour and then corrects it. Then does the same to a follower's clock.
//!
//! The state machine's clock never goes back, request ids are still deduplicated, and responses stay linearizable.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};

use crate::chaos_fleet::NodeRole::{Follower, Leader};
use crate::chaos_fleet::{ChaosFleet, registry};
use crate::faults::Fault;
use crate::faults::clock::HOUR_S;
use crate::faults::clock::Jump::{Ahead, Back};
use crate::invariants::{audit_chain_whole, timestamps_monotonic};

pub async fn play() -> Result<()> {
    let mut world = ChaosFleet::with_clocks(registry(), 21).await?;
    let faults = [
        Fault::Clock(Leader, Ahead),
        Fault::Clock(Leader, Back),
        Fault::Clock(Follower, Ahead),
        Fault::Clock(Follower, Back),
    ];
    super::on(&mut world, 21, &faults).await?;
    let newest_ms = timestamps_monotonic::verify(&audit_chain_whole::observe(&world.fleet).await?)?;
    // Check that libfaketime had an effect. `Fault::Clock` sets all clocks two hours ahead before it moves one node's
    // clock. The state machine's clock never goes back, so it must still be about two hours ahead.
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64;
    let ahead_ms = newest_ms.saturating_sub(now_ms);
    ensure!(ahead_ms > 1_900 * HOUR_S as u64, "the state machine's clock is only {ahead_ms} ms ahead");
    world.shutdown().await
}
