//! A rolling upgrade loses no data, and the registry refuses new kinds of commands until every node supports them.
//!
//! If a node's program does not support the cluster version, the node exits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_chaos::mixed_version::{NEW, change, old, raised, raises, refuses_new, same_everywhere, watch};
use reeve_chaos::nemesis::RunHistory;
use reeve_chaos::workloads::registers::Registers;
use reeve_chaos::workloads::steady::{SteadyWorkload, create_region};
use reeve_local::until;

const REGISTERS: usize = 3;
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
pub(super) const BETWEEN: Duration = Duration::from_millis(500);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_loses_nothing_and_new_commands_wait_for_the_last_node() -> Result<()> {
    let fleet = old().start().await?;
    let mut registers = Registers::make(&fleet, REGISTERS).await?;
    registers.begin(&fleet).await?;
    let is_over = Arc::new(AtomicBool::new(false));
    let old_left = Arc::new(AtomicUsize::new(3));
    let mut players = registers.play(6, 11, &is_over);
    let mut watching = watch(&fleet, &old_left, &is_over);
    let steady = SteadyWorkload::begin(&fleet)?;

    for id in 1..=3 {
        if id == 3 {
            old_left.store(0, Ordering::SeqCst);
        }
        let before = steady.acknowledged();
        change(&fleet, id, NEW).await?;
        if id < 3 {
            refuses_new(&fleet.node(id)?.api(), "next-too-early", 3).await?;
            until("more writes", TIMEOUT, async || Ok((steady.acknowledged() > before).then_some(())))
                .await?;
            tokio::time::sleep(BETWEEN).await;
        }
    }
    raised(&fleet).await?;
    for node in fleet.nodes() {
        create_region(&node.api(), &format!("next-of-{}", node.id())).await?;
    }

    let written = steady.end(&fleet).await?;
    is_over.store(true, Ordering::Relaxed);
    while let Some(ended) = players.join_next().await {
        ended?;
    }
    while let Some(rose_early) = watching.join_next().await {
        ensure!(!rose_early?, "the cluster version rose while a node still ran the old release");
    }
    let played = RunHistory { seen: registers.end(&fleet).await?, local_reads: registers.local_reads() };
    played.verify()?;
    same_everywhere(&fleet).await?;
    let raises = raises(fleet.api()).await?;
    ensure!(raises == 1, "the version rose {raises} times");
    println!("{written} acknowledged writes, none lost");
    fleet.shutdown().await
}
