//! Failovers, onboardings and backups still finish with a distant registry, slow disks or a starved CPU.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use reeve_chaos::faults::cpu::CpuLoad;
use reeve_chaos::faults::disk::slow::SlowDisks;
use reeve_client::request_id;
use reeve_client::v1::manage_replication_request::{Action, Switchover};
use reeve_client::v1::{CreateBackupRequest, Operation, operation};
use reeve_local::{Builder, ProxyMode, tenants};

use crate::failover::fixture::{LoadedGroup, TENANT, TIMEOUT, builder, create_tenant};

/// The environment variable that sets how often the CPU starvation test simulates the loss of the primary's host.
const HOST_LOSSES: &str = "REEVE_HOST_LOSSES";
const LOAD: usize = 30;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_keeps_working_with_500_ms_of_delay_each_way_to_the_registry() -> Result<()> {
    let group = start(builder()).await?;
    let slow_down = || {
        for agent in group.fleet.agents() {
            let party = format!("agent {}", agent.name());
            let delay = ProxyMode::Delay(Duration::from_millis(500));
            group.fleet.hops().set_around(&party, delay);
        }
        Ok(())
    };
    change_primaries(&group, slow_down, || Ok(())).await?;
    slow_down()?;
    // Silently break each agent's open connections, so that the agent must reconnect over the slow link.
    for agent in group.fleet.agents() {
        let party = format!("agent {}", agent.name());
        group.fleet.hops().strand_around(&party);
    }
    onboard_and_back_up(&group).await?;
    group.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_keeps_working_when_every_disk_flush_takes_300_ms() -> Result<()> {
    let disks = SlowDisks::compile(Duration::from_millis(300))?;
    let group = start(disks.install(builder())).await?;
    // Make the disks fast again while the group recovers. A rewind waits for a checkpoint, and a checkpoint flushes
    // hundreds of files one by one.
    change_primaries(&group, || disks.set_slow(true), || disks.set_slow(false)).await?;
    disks.set_slow(true)?;
    onboard_and_back_up(&group).await?;
    disks.set_slow(false)?;
    group.finish().await
}

/// Simulates the loss of the primary's host while busy loops starve the CPU. No acknowledged row may be lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_starved_machine_loses_hosts_and_no_row() -> Result<()> {
    let losses = std::env::var(HOST_LOSSES).map_or(Ok(2), |text| text.parse());
    let group = start(builder()).await?;
    let load = CpuLoad::start(LOAD)?;
    for loss in 1..=losses.context(HOST_LOSSES)? {
        let primary = group.recover().await?;
        let began = Instant::now();
        group.fleet.lose_host(primary.name())?;
        let successor = group.wait_failover(&primary).await;
        successor.with_context(|| format!("host loss {loss}"))?;
        println!("host loss {loss}: {:.1?}", began.elapsed());
    }
    group.recover().await?;
    onboard_and_back_up(&group).await?;
    println!("the longest time without a write: {:.1?}", group.writers.longest_gap());
    drop(load);
    group.finish().await
}

async fn start(builder: Builder) -> Result<LoadedGroup> {
    let group = LoadedGroup::start(builder).await?;
    group.fleet.add_backup_stores(0).await?;
    Ok(group)
}

/// Replaces the primary in three ways. Calls `slow_down` before each replacement, and `speed_up` before the group
/// recovers.
async fn change_primaries(
    group: &LoadedGroup,
    slow_down: impl Fn() -> Result<()>,
    speed_up: impl Fn() -> Result<()>,
) -> Result<()> {
    for fault in ["host lost", "PostgreSQL killed", "switchover"] {
        let primary = group.recover().await?;
        primary.agent.postgres().ask("postgres", "CHECKPOINT").await?;
        slow_down()?;
        group.keeps_writing(&primary).await.context(fault)?;
        let began = Instant::now();
        match fault {
            "host lost" => group.fleet.lose_host(primary.name())?,
            "PostgreSQL killed" => primary.agent.postgres().kill9()?,
            _ => group.manage(Action::Switchover(Switchover::default())).await?,
        }
        group.wait_failover(&primary).await.context(fault)?;
        println!("{fault}: {:.1?}", began.elapsed());
        speed_up()?;
    }
    group.recover().await.map(drop)
}

async fn onboard_and_back_up(group: &LoadedGroup) -> Result<()> {
    let (fleet, began) = (&group.fleet, Instant::now());
    let wait_done = async |operation: Operation| {
        let ended = tenants::ended(fleet.api(), &operation.id, 5 * TIMEOUT).await?;
        ensure!(ended.state() == operation::State::Done, "{ended:?}");
        Ok(())
    };
    let onboard = async |n| wait_done(create_tenant(fleet, &format!("slow-{n}"), &["vn"]).await?).await;
    try_join_all((0..10).map(onboard)).await?;
    println!("ten onboardings: {:.1?}", began.elapsed());
    let request =
        CreateBackupRequest { request_id: request_id(), tenant: TENANT.to_owned(), ..Default::default() };
    let response = fleet.api().backups().create_backup(request).await?;
    wait_done(response.into_inner().operation.context("no operation")?).await?;
    let log = std::fs::read_to_string(fleet.nodes()[0].log())?;
    let timed_out = log.lines().find(|line| line.contains("attempt timed out"));
    ensure!(timed_out.is_none(), "{timed_out:?}");
    Ok(())
}
