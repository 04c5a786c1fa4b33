//! Stops each node with SIGTERM and restarts it, twice. No call may fail, and no read may miss an acknowledged write.

use anyhow::Result;

use crate::chaos_fleet::registry;
use crate::faults::node::restart;
use crate::invariants::nodes_agree;
use crate::workloads::availability::AvailabilityWorkload;

const CALLERS: usize = 6;

pub async fn play() -> Result<()> {
    let fleet = registry().start().await?;
    let mut callers = AvailabilityWorkload::begin(&fleet, vec![fleet.addresses(); CALLERS]).await?;
    for _ in 0..2 {
        callers.progress().await?;
        restart::rolling(&fleet).await?;
    }
    callers.progress().await?;
    let done = callers.end().await?;
    println!("{done} values written and verified");
    nodes_agree::hold(&fleet).await?;
    fleet.shutdown().await
}
