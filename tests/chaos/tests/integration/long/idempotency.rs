//! A change is applied only once, even if responses are lost and the client retries many times with the same request
//! id.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use reeve_chaos::chaos_fleet::{ChaosFleet, NodeRole, registry};
use reeve_chaos::faults::node::kill::KillTarget;
use reeve_chaos::faults::{Fault, inject};
use reeve_client::v1::{CreateRegionRequest, ListRegionsRequest, Region};
use reeve_client::{grpc::Api, request_id};
use tonic::{Code, Request};

const SEED: u64 = 5;
const REGIONS: usize = 60;
const FAULTS: [Fault; 3] =
    [Fault::Kill(KillTarget::Leader), Fault::Pause(NodeRole::Leader), Fault::Isolate(NodeRole::Leader)];
const HURT: Duration = Duration::from_millis(900);
/// The timeout of the first attempt. It is so short that many responses are lost. The timeout grows with each attempt,
/// so that the test also finishes on a slow machine.
const IMTIMEOUT: Duration = Duration::from_millis(40);
const MORE: Duration = Duration::from_millis(5);
const TIMEOUT: Duration = Duration::from_secs(60);

/// Sends the same request to one node after another until it has succeeded twice. The request must never fail with
/// ALREADY_EXISTS.
async fn create(apis: &[Api], name: &str) -> Result<()> {
    let order = CreateRegionRequest {
        request_id: request_id(),
        region: Some(Region { name: name.to_owned(), ..Default::default() }),
        ..Default::default()
    };
    let mut yes = 0;
    let asking = async {
        let mut impatience = IMTIMEOUT;
        for api in apis.iter().cycle() {
            let mut request = Request::new(order.clone());
            request.set_timeout(impatience);
            impatience += MORE;
            match api.groups().create_region(request).await {
                Ok(_) => yes += 1,
                Err(status) if status.code() == Code::AlreadyExists => {
                    bail!("{name} was created, but its retry was not deduplicated")
                }
                Err(_) => {}
            }
            if yes == 2 {
                break;
            }
        }
        Ok(())
    };
    tokio::time::timeout(TIMEOUT, asking).await.with_context(|| format!("{name} was never created"))?
}

/// Creates regions while faults hit the leader, and then counts the regions.
async fn play(world: &mut ChaosFleet) -> Result<()> {
    let apis: Vec<Api> = world.fleet.nodes().iter().map(|node| node.api()).collect();
    let making = async {
        for number in 0..REGIONS {
            create(&apis, &format!("r-{number}")).await?;
        }
        Ok(())
    };
    let hurting = async {
        for fault in FAULTS {
            inject(world, fault, HURT).await?;
        }
        world.fleet.wait_all_ready().await
    };
    let (made, hurt): (Result<()>, Result<()>) = tokio::join!(making, hurting);
    made.and(hurt)?;
    let listed = world.fleet.api().groups().list_regions(ListRegionsRequest::default()).await?;
    let there = listed.into_inner().regions.len();
    ensure!(there == REGIONS, "{there} of {REGIONS} regions exist");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_is_applied_once_and_every_retry_succeeds() -> Result<()> {
    let mut world = ChaosFleet::start(registry(), SEED).await?;
    play(&mut world).await?;
    world.shutdown().await
}

/// The test above must detect nodes that forget request ids.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_catches_injected_bug_that_forgets_request_ids() -> Result<()> {
    let mutants = registry().node_env("REEVE_MUTANT", "forget_request");
    let mut world = ChaosFleet::start(mutants, SEED).await?;
    let found = play(&mut world).await.err().context("the check missed the injected bug")?;
    ensure!(found.to_string().contains("not deduplicated"), "{found:#}");
    world.shutdown().await
}
