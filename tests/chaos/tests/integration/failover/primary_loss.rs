//! Tests the basic failures of a primary and of the registry, one after another on the same fleet.

use anyhow::{Context, Result, ensure};
use reeve_local::until;

use crate::failover::fixture::{LoadedGroup, TIMEOUT, builder};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_row_is_lost_and_no_two_members_write_when_primary_or_registry_fail() -> Result<()> {
    let group = LoadedGroup::start(builder().nodes(3)).await?;
    killed_postgres_is_replaced(&group).await.context("PostgreSQL killed")?;
    lost_host_is_replaced(&group).await.context("host lost")?;
    isolated_primary_stops_itself(&group).await.context("primary isolated")?;
    writes_need_the_registry_or_a_standby(&group).await.context("registry without a majority")?;
    group.finish().await
}

async fn killed_postgres_is_replaced(group: &LoadedGroup) -> Result<()> {
    let primary = group.recover().await?;
    primary.agent.postgres().kill9()?;
    let successor = group.wait_failover(&primary).await?;
    ensure!(successor != primary.name(), "no standby was promoted");
    Ok(())
}

async fn lost_host_is_replaced(group: &LoadedGroup) -> Result<()> {
    let primary = group.recover().await?;
    group.fleet.lose_host(primary.name())?;
    group.wait_failover(&primary).await.map(drop)
}

/// The primary is cut off from the registry and from its standbys, but clients still reach it.
async fn isolated_primary_stops_itself(group: &LoadedGroup) -> Result<()> {
    let primary = group.recover().await?;
    group.fleet.cut_from_registry(primary.name());
    group.fleet.cut_from_peers(primary.name())?;
    group.wait_failover(&primary).await?;
    ensure!(!primary.is_running(), "{} still runs", primary.name());
    Ok(())
}

async fn writes_need_the_registry_or_a_standby(group: &LoadedGroup) -> Result<()> {
    let primary = group.recover().await?;
    group.fleet.nodes()[..2].iter().try_for_each(|node| node.kill9())?;
    group.keeps_writing(&primary).await?;
    group.fleet.lose_host(primary.standbys[0].name())?;
    group.keeps_writing(&primary).await?;
    group.fleet.lose_host(primary.standbys[1].name())?;
    until("the primary to stop itself", TIMEOUT, async || Ok((!primary.is_running()).then_some(()))).await
}
