//! Tests switchovers, clean stops, failovers and short leases over a slow link.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::manage_replication_request::Action;
use reeve_client::v1::{Durability, promotion};
use reeve_local::until;

use crate::failover::fixture::{GROUP, LoadedGroup, TIMEOUT, builder};
use crate::failover::slow_link::{SLOW, check_handover, set_durability, stall, switch_over};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchovers_and_clean_stops_lose_nothing_in_any_durability() -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;
    for durability in [Durability::Async, Durability::Available, Durability::Strict] {
        set_durability(&group, durability).await?;
        switch_over(&group).await.with_context(|| format!("switchover, {durability:?}"))?;
        stop_agent(&group).await.with_context(|| format!("clean stop, {durability:?}"))?;
    }
    group.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_rejoining_and_cloning_work_over_a_slow_link() -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;
    for fault in ["PostgreSQL killed", "host lost", "isolated"] {
        let primary = group.recover().await?;
        group.fleet.set_replication_links(SLOW);
        group.wait_write().await?;
        match fault {
            "PostgreSQL killed" => primary.agent.postgres().kill9()?,
            "host lost" => group.fleet.lose_host(primary.name())?,
            _ => {
                group.fleet.cut_from_registry(primary.name());
                group.fleet.cut_from_peers(primary.name())?;
            }
        }
        group.wait_failover(&primary).await.context(fault)?;
        group.fleet.restore_host(primary.name())?;
        group.fleet.set_replication_links(SLOW);
        wait_rebuilt(&group).await.context(fault)?;
    }

    let standby = group.recover().await?.standbys[0].clone();
    group.fleet.set_replication_links(SLOW);
    group.manage(Action::Reinit(standby.name().to_owned())).await?;
    let is_cloning =
        |member: &reeve_client::v1::MemberReplication| !member.reinit_pending && !member.streaming;
    group.wait_member(standby.name(), "to begin its clone", is_cloning).await?;
    stall(&group).await;
    wait_rebuilt(&group).await?;
    group.finish().await
}

/// This test uses a fast link, because a lease of one second is too short to tolerate network delay.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_of_one_second_never_allows_two_writers() -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;
    group.manage(Action::SetLease(Duration::from_secs(1).try_into()?)).await?;
    for _ in 0..2 {
        let primary = group.recover().await?;
        group.wait_status("the short lease", |status| status.lease_in_force_ms == 1_000).await?;
        group.fleet.cut_from_registry(primary.name());
        group.fleet.cut_from_peers(primary.name())?;
        group.wait_failover(&primary).await?;
        ensure!(!primary.is_running(), "{} still runs", primary.name());
    }
    group.manage(Action::SetLease(Duration::from_secs(3).try_into()?)).await?;
    group.finish().await
}

/// Waits for a rewind or a clone, which takes minutes over this link.
async fn wait_rebuilt(group: &LoadedGroup) -> Result<()> {
    until("all standbys to stream", 5 * TIMEOUT, async || {
        group.fleet.wait_replicated(GROUP).await.map(|_| Some(()))
    })
    .await
}

async fn stop_agent(group: &LoadedGroup) -> Result<()> {
    let primary = group.recover().await?;
    group.fleet.set_replication_links(SLOW);
    // Do not use `Agent::stop`, which kills the agent after a timeout. The stall makes the shutdown take longer than
    // that timeout.
    primary.agent.begin_stop();
    stall(group).await;
    let successor = group.wait_failover(&primary).await?;
    ensure!(successor != primary.name(), "no standby was promoted");
    until("the agent to exit", TIMEOUT, async || Ok((!primary.agent.is_running()).then_some(()))).await?;
    check_handover(group, &primary, promotion::Cause::Switchover).await
}
