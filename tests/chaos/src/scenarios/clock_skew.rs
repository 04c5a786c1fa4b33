//! Sets one node's clock an hour ahead or behind, first on the leader and then on a follower.
//!
//! Certificates stay valid, even if they were signed while a clock was wrong. Request ids are still deduplicated,
//! timestamps never decrease, local reads report their staleness, and responses stay linearizable.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::{CreateRegionRequest, GetClusterRequest, Region, Role};
use reeve_client::{grpc::Api, request_id};
use reeve_local::until;

use crate::chaos_fleet::NodeRole::{Follower, Leader};
use crate::chaos_fleet::{ChaosFleet, NodeRole, registry};
use crate::faults::certificates;
use crate::faults::clock::Jump::{Ahead, Back};
use crate::faults::clock::{CLOCK_RELOAD_DELAY, HOUR_S, Jump, break_connections, clocks_right};
use crate::invariants::{audit_chain_whole, timestamps_monotonic};
use crate::nemesis::{play_while, registers};

const TIMEOUT: Duration = Duration::from_secs(60);

pub async fn play() -> Result<()> {
    let mut world = ChaosFleet::with_clocks(registry(), 25).await?;
    let mut registers = registers(&world).await?;
    let known = region("asked-before");
    create(world.fleet.api(), &known).await?;
    let played = play_while(&mut world, &mut registers, 25, async |world, _| {
        for (who, jump) in [(Leader, Ahead), (Leader, Back), (Follower, Ahead), (Follower, Back)] {
            odd(world, who, jump, &known).await.with_context(|| format!("{who:?} {jump:?}"))?;
        }
        Ok(())
    })
    .await?;
    played.verify()?;
    timestamps_monotonic::verify(&audit_chain_whole::observe(&world.fleet).await?)?;
    world.shutdown().await
}

/// Issues certificates and makes TLS handshakes while one node's clock is wrong.
async fn odd(world: &mut ChaosFleet, who: NodeRole, jump: Jump, known: &CreateRegionRequest) -> Result<()> {
    let id = world.id(who).await?;
    let hours = match jump {
        Ahead => 1,
        Back => -1,
    };
    let clocks = world.clocks.as_ref().context("the fleet has no fake clocks")?;
    clocks.set(id, hours * HOUR_S)?;
    tokio::time::sleep(CLOCK_RELOAD_DELAY).await;
    // Force new handshakes, so that the node verifies certificates with its wrong clock, both as client and as server.
    break_connections(world, id).await;
    world.fleet.wait_all_ready().await?;

    let name = format!("{who:?}-{jump:?}").to_lowercase();
    let service = until("a new service", TIMEOUT, async || {
        Ok(Some(world.fleet.enroll(Role::Operator, &name, &[]).await?))
    })
    .await?;
    // Each node gets a new certificate, signed by the current leader.
    certificates::rotate(&world.fleet).await?;
    world.fleet.wait_all_ready().await?;
    let greet = async |world: &ChaosFleet| {
        for node in world.fleet.nodes() {
            let api = Api::connect(&[node.address().to_owned()], &service)?;
            until("the node to accept the new identity", TIMEOUT, async || {
                Ok(Some(api.cluster().get_cluster(GetClusterRequest::default()).await?))
            })
            .await?;
            create(&node.api(), known).await?;
        }
        anyhow::Ok(())
    };
    greet(world).await.context("while the node's clock is wrong")?;

    clocks_right(world)?;
    tokio::time::sleep(CLOCK_RELOAD_DELAY).await;
    break_connections(world, id).await;
    world.fleet.wait_all_ready().await?;
    greet(world).await.context("after the node's clock was corrected")?;
    ensure!(world.fleet.node(id)?.is_running(), "node {id} has exited");
    Ok(())
}

fn region(name: &str) -> CreateRegionRequest {
    CreateRegionRequest {
        request_id: request_id(),
        region: Some(Region { name: name.to_owned(), ..Default::default() }),
        ..Default::default()
    }
}

/// Sends a request to create a region. If the request was sent before, the registry must deduplicate it by its id
/// instead of answering `AlreadyExists`.
async fn create(api: &Api, order: &CreateRegionRequest) -> Result<()> {
    until("the request to succeed", TIMEOUT, async || match api.groups().create_region(order.clone()).await {
        Ok(_) => Ok(Some(Ok(()))),
        Err(status) if status.code() == tonic::Code::AlreadyExists => {
            Ok(Some(Err(anyhow::anyhow!("the request id was forgotten: {status}"))))
        }
        Err(status) => Err(status.into()),
    })
    .await?
}
