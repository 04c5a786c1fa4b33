//! Runs the three clients through moves, failovers and outages, and on an external server.

mod python;
mod switch;

use anyhow::Result;
use reeve_client::v1::MoveOptions;
use reeve_interop::{TestFleet, root};
use reeve_local::{Provider, provider};

use crate::packages::{Contract, step};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fifty_tenants_survive_a_move_a_failover_a_certificate_renewal_and_an_outage() -> Result<()> {
    let short_certificates: toml::Table = toml::from_str("[access]\ncertificate_lifetime_ms = 150000\n")?;
    let world = TestFleet::start_with(|fleet| {
        let fleet = fleet.schema("visits", root().join("tests/interop/visits"));
        fleet.regions(["vn", "eu", "us"]).node_settings(short_certificates)
    })
    .await?;
    let mut regions = ["vn"; 50];
    regions[1] = "us";
    let mut contract = Contract::start(world, &regions).await?;
    let first_expiry = contract.certificate_expiry()?;
    step("the resolve table", contract.resolve_table()).await?;
    step("interleaved requests", contract.interleaved_requests(1_000)).await?;
    step("a rotation", contract.rotation()).await?;
    step("a killed leader", contract.killed_leader()).await?;
    step("a move", contract.move_tenant()).await?;
    step("a failover", contract.failover()).await?;
    step("renewal", contract.renewal(&first_expiry)).await?;
    step("a registry outage", contract.outage()).await?;
    contract.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_reach_an_external_server_and_its_reader_and_follow_a_move() -> Result<()> {
    let provider = Provider::start(provider::Options { replica: true, ..Default::default() });
    let world = TestFleet::start_with(|fleet| {
        let fleet = fleet.schema("visits", root().join("tests/interop/visits"));
        fleet.regions(["vn", "eu", "us"]).own_groups(["vn", "eu"])
    });
    let (provider, mut world) = tokio::try_join!(provider, world)?;
    let (fleet, address) = (&mut world.fleet, provider.address());
    fleet.add_external_agent("us-1", "us", "us-1", &address).await?;
    fleet.add_external_agent("us-2", "us", "us-1", &address).await?;
    // Put two tenants on the external server. Both use the provider's CA certificate. A watch stream sends each CA
    // certificate only once, so the clients must reuse it for the second tenant.
    let mut contract = Contract::start(world, &["us", "vn", "us"]).await?;
    for tenant in [&contract.tenants[0], &contract.tenants[2]] {
        contract.writes_reach_port(tenant, address.port).await?;
        contract.reads_reach(tenant, true).await?;
    }
    step("interleaved requests", contract.interleaved_requests(60)).await?;
    step("a rotation", contract.rotation()).await?;
    step("a lost agent", contract.lost_agent()).await?;
    contract.world.fleet.add_backup_stores(0).await?;
    for tenant in [&contract.tenants[0], &contract.tenants[2]] {
        // The account lacks REPLICATION, so the move cannot be online.
        contract.move_to_vn(tenant, Some(MoveOptions { offline: true, ..Default::default() })).await?;
    }
    contract.finish().await
}
