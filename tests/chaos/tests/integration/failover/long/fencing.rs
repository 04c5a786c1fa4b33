//! Tests that the old primary is stopped before a new primary accepts writes, even if the old primary is frozen or its
//! agent is dead. If the agent is dead, a separate watchdog process, the guard, stops PostgreSQL.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_client::grpc::Api;
use reeve_client::v1::{MemberRole, ReplicationReport, SyncReplicationRequest};
use reeve_local::ProxyMode;

use crate::failover::fixture::{BEYOND_LEASE, GROUP, LoadedGroup, builder};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn primary_survives_an_agent_restart_but_the_guard_stops_it_if_the_agent_stays_dead() -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;
    let primary = group.recover().await?;
    primary.agent.kill9()?;
    group.keeps_writing(&primary).await?;

    let primary = group.recover().await?;
    primary.agent.kill9_and_keep_down()?;
    group.wait_failover(&primary).await?;
    ensure!(!primary.is_running(), "the guard did not stop {}", primary.name());
    group.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_primary_is_replaced_and_acknowledges_nothing_when_it_thaws() -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;
    let primary = group.recover().await?;
    primary.agent.postgres().freeze();
    group.wait_failover(&primary).await?;
    ensure!(!primary.is_running(), "the frozen PostgreSQL was not killed");
    primary.agent.postgres().thaw();

    // Now freeze the whole host: PostgreSQL, the agent and the guard.
    group.sampler.use_synchronous_commits();
    let primary = group.recover().await?;
    group.fleet.freeze_host(primary.name())?;
    group.wait_failover(&primary).await?;
    group.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_of_an_earlier_epoch_do_not_bring_the_old_primary_back() -> Result<()> {
    /// The delay in each direction. A round trip then takes longer than the interval between lease renewals, so a
    /// renewal is always in flight.
    const DELAY: Duration = Duration::from_millis(300);
    let group = LoadedGroup::start(builder()).await?;
    let primary = group.recover().await?;
    let old_epoch = group.fleet.replication(GROUP).await?.epoch;
    let links = format!("agent {}", primary.name());
    group.fleet.hops().set_around(&links, ProxyMode::Delay(DELAY));
    tokio::time::sleep(4 * DELAY).await;
    primary.agent.pause();
    group.wait_failover(&primary).await?;

    // The registry answers a late report from the old epoch with the new epoch, and does not renew the lease.
    let late = SyncReplicationRequest {
        report: Some(ReplicationReport {
            epoch: old_epoch,
            role: MemberRole::Primary.into(),
            ..Default::default()
        }),
    };
    let as_agent = Api::connect(&group.fleet.addresses(), &primary.agent.credentials()?)?;
    let response = as_agent.agents().sync_replication(late).await?.into_inner();
    let topology = response.topology.unwrap();
    ensure!(!response.lease_granted, "{topology:?}");
    ensure!(topology.epoch > old_epoch && topology.leader != primary.name(), "{topology:?}");

    // Once resumed, the agent reads a delayed lease renewal from its socket. Cut the agent off from the registry, so
    // that it receives no newer message.
    group.fleet.cut_from_registry(primary.name());
    primary.agent.resume();
    tokio::time::sleep(BEYOND_LEASE).await;
    let in_recovery = primary.agent.postgres().ask("postgres", "SELECT pg_is_in_recovery()").await;
    ensure!(in_recovery.ok().as_deref() != Some("f"), "{} is a primary again", primary.name());
    group.finish().await
}
