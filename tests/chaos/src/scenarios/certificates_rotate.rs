//! Renews every node's certificate and reopens all peer connections. No client call may fail.

use anyhow::{Result, ensure};
use reeve_local::Fleet;

use crate::chaos_fleet::registry;
use crate::faults::certificates;
use crate::invariants::nodes_agree;
use crate::workloads::availability::AvailabilityWorkload;

const CALLERS: usize = 3;

pub async fn play() -> Result<()> {
    let fleet = registry().start().await?;
    let before = chains(&fleet)?;
    let mut callers = AvailabilityWorkload::begin(&fleet, vec![fleet.addresses(); CALLERS]).await?;
    callers.progress().await?;
    for _ in 0..2 {
        certificates::rotate(&fleet).await?;
        callers.progress().await?;
    }
    let done = callers.end().await?;
    println!("{done} values written and verified");
    fleet.wait_all_ready().await?;
    let after = chains(&fleet)?;
    let is_new = before.iter().zip(&after).all(|(before, after)| before != after);
    ensure!(is_new, "a node has its old certificate");
    nodes_agree::hold(&fleet).await?;
    // Restart each node, to check that the new certificate on its disk works too.
    for node in fleet.nodes() {
        node.kill9()?;
        node.start()?;
        fleet.wait_all_ready().await?;
    }
    fleet.shutdown().await
}

fn chains(fleet: &Fleet) -> Result<Vec<Vec<u8>>> {
    let files = fleet.nodes().iter().map(|node| std::fs::read(node.certificate()));
    Ok(files.collect::<Result<_, _>>()?)
}
