//! Tests elections of a new PostgreSQL primary that are interrupted, or that have no safe candidate.

use anyhow::{Context, Result, ensure};
use reeve_chaos::invariants::one_writer_per_group;
use reeve_client::v1::manage_replication_request::{Action, Failover};
use reeve_client::v1::promotion::Cause;
use reeve_client::v1::{CreateRegionRequest, MemberRole, Region};

use crate::failover::fixture::{GROUP, LoadedGroup, Primary, builder, forced_failover, onboard_load_tenants};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_registry_leader_may_die_before_and_during_a_failover() -> Result<()> {
    let group = LoadedGroup::start(builder().nodes(3)).await?;
    let primary = group.recover().await?;
    group.fleet.leader().await?.kill9()?;
    group.fleet.leader().await?;
    group.keeps_writing(&primary).await?;

    let primary = group.recover().await?;
    group.hold_at("promote forward before")?;
    group.fleet.lose_host(primary.name())?;
    group.wait_held().await?;
    group.fleet.leader().await?.kill9()?;
    group.release()?;
    group.wait_failover(&primary).await?;
    let history = group.wait_status("the history", |_| true).await?.history;
    ensure!(history.is_sorted_by(|new, old| new.epoch > old.epoch), "two winners of one epoch: {history:?}");
    group.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_candidate_that_dies_after_its_promotion_is_superseded_and_rejoins() -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;
    let primary = group.recover().await?;
    group.hold_at("promote forward after")?;
    primary.agent.postgres().kill9()?;
    group.wait_held().await?;
    let status = group.wait_status("a candidate", |status| !status.next_primary.is_empty()).await?;
    let candidate = status.next_primary;
    group.fleet.lose_host(&candidate)?;
    group.release()?;
    group.wait_failover(&primary).await?;
    let history = group.fleet.replication(GROUP).await?.history;
    let is_abandoned = history.iter().any(|entry| entry.to == candidate && entry.timeline.is_none());
    ensure!(is_abandoned, "{history:?}");
    group.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_losing_primary_and_a_standby_failover_waits_for_that_standby_or_an_operator() -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;
    let primary = group.recover().await?;
    lose_two(&group, &primary).await?;
    group.fleet.restore_host(primary.standbys[0].name())?;
    group.wait_failover(&primary).await?;

    let primary = group.recover().await?;
    lose_two(&group, &primary).await?;
    group.manage(forced_failover("")).await?;
    ensure!(group.wait_failover(&primary).await? == primary.standbys[1].name());
    let history = group.fleet.replication(GROUP).await?.history;
    ensure!(history.iter().any(|entry| entry.cause() == Cause::Forced), "{history:?}");
    one_writer_per_group::verify(&group.sampler.samples())?;
    group.shutdown().await
}

/// Simulates the loss of the primary and its first standby, and checks that the second standby is not promoted.
async fn lose_two(group: &LoadedGroup, primary: &Primary) -> Result<()> {
    let standby = primary.standbys[0].name();
    // Cut the primary off from the registry first. Otherwise the lost standby might be removed from the synchronous
    // quorum before the primary is lost, and a failover to the second standby would then be safe.
    group.fleet.cut_from_registry(primary.name());
    group.fleet.lose_host(standby)?;
    group.fleet.lose_host(primary.name())?;
    group.acknowledges_nothing().await?;
    let reason = format!("acknowledged commits may exist only on {standby}");
    group.wait_status(&reason, |status| status.blocker == reason).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_in_another_region_is_promoted_only_by_an_operator() -> Result<()> {
    let fleet = builder().members(2).start().await?;
    let region = CreateRegionRequest {
        request_id: reeve_client::request_id(),
        region: Some(Region { name: "eu".to_owned(), display_name: "EU".to_owned() }),
        validate_only: false,
    };
    fleet.api().groups().create_region(region).await?;
    onboard_load_tenants(&fleet, &["vn", "eu"]).await?;
    let mut group = LoadedGroup::load(fleet).await?;
    let remote = group.add_member("eu").await?;
    let primary = group.recover().await?;

    for member in group.fleet.members(GROUP).iter().filter(|member| member.region() == "vn") {
        group.fleet.lose_host(member.name())?;
    }
    group.wait_status("a reason to wait", |status| !status.blocker.is_empty()).await?;
    group.acknowledges_nothing().await?;
    let standby = group.wait_member(remote.name(), "to report", |member| member.last_wal.is_some()).await?;
    ensure!(standby.role() == MemberRole::Standby && !standby.in_quorum, "{standby:?}");

    let without_consent = Action::Failover(Failover { to: remote.name().to_owned(), ..Default::default() });
    let refusal = group
        .manage(without_consent)
        .await
        .err()
        .context("a failover without consent to data loss was accepted")?;
    ensure!(refusal.message().contains("may discard acknowledged commits"), "{refusal}");
    group.manage(forced_failover(remote.name())).await?;
    ensure!(group.wait_failover(&primary).await? == remote.name());
    one_writer_per_group::verify(&group.sampler.samples())?;
    group.shutdown().await
}
