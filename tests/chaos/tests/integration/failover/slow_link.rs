//! Tests switchovers, clean stops and failovers while members replicate over a 10 Mbit/s link with 100 ms of delay.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_client::v1::manage_replication_request::{Action, Switchover};
use reeve_client::v1::{Durability, promotion};
use reeve_local::ProxyMode;

use crate::failover::fixture::{GROUP, LoadedGroup, Primary, builder};

pub(super) const SLOW: ProxyMode =
    ProxyMode::Slow { bytes_per_second: 1_250_000, delay: Duration::from_millis(100) };
/// How long `stall` freezes the replication links. This is longer than PostgreSQL's timeouts for streaming replication.
const STALL: Duration = Duration::from_secs(7);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_async_group_switches_over_through_a_stall_and_loses_nothing() -> Result<()> {
    let group = LoadedGroup::start(builder().members(2)).await?;
    set_durability(&group, Durability::Async).await?;
    switch_over(&group).await?;
    group.finish().await
}

pub(super) async fn set_durability(group: &LoadedGroup, durability: Durability) -> Result<()> {
    Ok(group.manage(Action::SetDurability(durability.into())).await?)
}

pub(super) async fn stall(group: &LoadedGroup) {
    group.fleet.set_replication_links(ProxyMode::Freeze);
    tokio::time::sleep(STALL).await;
    group.fleet.set_replication_links(SLOW);
}

pub(super) async fn switch_over(group: &LoadedGroup) -> Result<()> {
    let primary = group.recover().await?;
    let to = primary.standbys[0].name().to_owned();
    group.fleet.set_replication_links(SLOW);
    group.manage(Action::Switchover(Switchover { to: to.clone() })).await?;
    stall(group).await;
    let successor = group.wait_failover(&primary).await?;
    ensure!(successor == to, "{successor} took over, not {to}");
    check_handover(group, &primary, promotion::Cause::Switchover).await
}

/// Checks that the change of primary had this cause and lost no data. The call to `recover` verifies that every member
/// has every acknowledged row.
pub(super) async fn check_handover(
    group: &LoadedGroup,
    old: &Primary,
    cause: promotion::Cause,
) -> Result<()> {
    group.recover().await?;
    let status = group.fleet.replication(GROUP).await?;
    let mut changes = status.history.iter();
    let last = changes.find(|change| change.from == old.name());
    ensure!(last.is_some_and(|change| change.cause() == cause), "{status:?}");
    ensure!(status.members.iter().all(|member| member.diverged.is_none()), "{status:?}");
    let mut errors = group.writers.errors();
    errors.retain(|error| error.contains("pg_hba.conf"));
    ensure!(
        errors.is_empty(),
        "the registry routed a client to a primary that refused the login: {errors:?}"
    );
    Ok(())
}
