//! The leader's host vanishes without resetting its TCP connections. Then the same happens to a follower's host.
//!
//! No call fails for clients that also have the other nodes' addresses, and responses stay linearizable.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::chaos_fleet::NodeRole::{Follower, Leader};
use crate::chaos_fleet::registry;
use crate::faults::Fault;
use crate::faults::network::packet_loss;
use crate::workloads::availability::AvailabilityWorkload;

/// How long the host stays lost. This is longer than a client waits for an unresponsive node, and longer than two
/// elections take.
const LONG: Duration = Duration::from_secs(4);
const CALLERS: usize = 3;

pub async fn play() -> Result<()> {
    if let Some(why) = packet_loss::missing() {
        return Ok(reeve_support::skip(&why)?);
    }
    crate::scenarios::as_one_copy(24, &[Fault::LoseHost(Leader), Fault::LoseHost(Follower)]).await?;

    let fleet = registry().start().await?;
    let mut callers = AvailabilityWorkload::begin(&fleet, vec![fleet.addresses(); CALLERS]).await?;
    for _ in 0..2 {
        callers.progress().await?;
        let gone = fleet.leader().await?.id();
        let loss = packet_loss::lose_host(&fleet, gone)?;
        fleet.node(gone)?.kill9()?;
        callers.progress().await?;
        tokio::time::sleep(LONG).await;
        callers.progress().await?;
        ensure!(loss.lost() > 0, "no packet of node {gone} was dropped");
        drop(loss);
        fleet.node(gone)?.start()?;
        fleet.wait_all_ready().await?;
    }
    callers.progress().await?;
    let done = callers.end().await?;
    println!("{done} values written and verified");
    fleet.shutdown().await
}
