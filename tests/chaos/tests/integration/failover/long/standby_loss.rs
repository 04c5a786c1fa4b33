//! Tests a primary that loses standbys or is cut off from the registry.

use anyhow::{Result, ensure};
use reeve_client::v1::Durability;
use reeve_client::v1::manage_replication_request::Action;

use crate::failover::fixture::{LoadedGroup, builder};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_keeps_writing_without_the_registry_or_without_one_standby() -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;
    let primary = group.recover().await?;
    group.fleet.cut_from_registry(primary.name());
    group.keeps_writing(&primary).await?;
    let reason = "standbys still receive its WAL";
    group.wait_status(reason, |status| status.blocker.contains(reason)).await?;

    let primary = group.recover().await?;
    group.fleet.cut_between(primary.name(), primary.standbys[0].name())?;
    group.keeps_writing(&primary).await?;
    let left = group.wait_member(primary.standbys[0].name(), "to leave the quorum", |member| {
        !member.in_quorum && !member.readable
    });
    left.await?;

    let primary = group.recover().await?;
    group.fleet.lose_host(primary.standbys[1].name())?;
    group.keeps_writing(&primary).await?;
    group.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_standbys_writes_block_in_strict_mode_and_continue_in_available_mode() -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;
    let primary = group.recover().await?;
    for standby in &primary.standbys {
        group.fleet.lose_host(standby.name())?;
    }
    group.acknowledges_nothing().await?;
    group.recover().await?;

    group.manage(Action::SetDurability(Durability::Available.into())).await?;
    let primary = group.recover().await?;
    for standby in &primary.standbys {
        group.fleet.lose_host(standby.name())?;
    }
    group.wait_write().await?;
    group.wait_status("failover to be off", |status| !status.can_fail_over).await?;

    // The standbys lack the rows that the primary wrote while they were down, so neither standby may be promoted.
    group.fleet.lose_host(primary.name())?;
    for standby in &primary.standbys {
        group.fleet.restore_host(standby.name())?;
    }
    let reason = "no synchronous standby";
    group.wait_status(reason, |status| status.blocker.contains(reason)).await?;
    group.acknowledges_nothing().await?;

    let primary = group.recover().await?;
    let names = primary.agent.postgres().ask("postgres", "SHOW synchronous_standby_names").await?;
    ensure!(names.starts_with("ANY 1"), "commits wait for {names:?}");
    group.finish().await
}
