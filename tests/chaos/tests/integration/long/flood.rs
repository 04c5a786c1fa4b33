//! A flood of calls slows down only the client that sends it. The Raft leader does not change, and other clients'
//! changes are still acknowledged.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use reeve_chaos::invariants::nodes_agree;
use reeve_chaos::probes::memory::resident_bytes;
use reeve_chaos::violation::{Violation, is_broken};
use reeve_chaos::workloads::flood::Flood;
use reeve_client::grpc::Api;
use reeve_client::v1::{GetClusterRequest, GetClusterResponse, Role};
use reeve_local::{Builder, Fleet, until};
use tokio::sync::Mutex;
use tonic::Request;

/// The number of connections. With `CALLS` calls on each, thousands of calls are in flight.
const CONNECTIONS: usize = 40;
const CALLS: usize = 60;
const WRITES: usize = 40;
/// After this many refused calls, a test assumes that the flood has reached the node's limits.
const REFUSED_MIN: u64 = 500;
const TIMEOUT: Duration = Duration::from_secs(120);
const TRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Makes the tests run one at a time, because each flood loads the entire machine.
static SERIAL: Mutex<()> = Mutex::const_new(());
/// The limit for a node's resident memory during a flood.
const RESIDENT_MAX: u64 = 512 << 20;

/// Reads the cluster's status from any node that answers. The flooded node might not answer: the admin and the flooder
/// have the same IP address, so the admin's new connection waits in the same queue as the flooder's connections.
async fn cluster(admin: &Api) -> Result<GetClusterResponse> {
    until("a node to answer an admin", TIMEOUT, async || {
        let mut request = Request::new(GetClusterRequest::default());
        request.set_timeout(TRY_TIMEOUT);
        let response = admin.cluster().get_cluster(request).await;
        Ok(response.ok().map(|answer| answer.into_inner()))
    })
    .await
}

fn registry() -> Builder {
    let settings = toml::toml! {
        [limits]
        connections_per_principal = 30
        calls_per_principal = 300
        request_bytes_total = 33554432
    };
    let no_regions: [&str; 0] = [];
    Fleet::builder().regions(no_regions).node_settings(settings).direct()
}

async fn play(fleet: &Fleet) -> Result<()> {
    let flooder = fleet.enroll(Role::Operator, "flooder", &[]).await?;
    let leader = fleet.leader().await?;
    let before = cluster(fleet.api()).await?;

    let flood = Flood::begin(leader, &flooder, CONNECTIONS, CALLS)?;
    let mut written = 0;
    let writing = async {
        while written < WRITES || flood.counts.refused.load(Relaxed) < REFUSED_MIN {
            // Retry, because during a flood an admin may also be asked to back off.
            let name = format!("w-{written}");
            until("a write during the flood", TIMEOUT, async || {
                fleet.token(Role::Service, &name, "", &[]).await.map(Some)
            })
            .await?;
            written += 1;
        }
        anyhow::Ok(())
    };
    let in_time = tokio::time::timeout(TIMEOUT, writing).await;
    let resident = resident_bytes(leader)?;
    let after = cluster(fleet.api()).await?;
    let counts = flood.end().await;
    println!("{written} changes, {counts:?}, {} MiB", resident >> 20);

    if (before.term, before.leader_id) != (after.term, after.leader_id) {
        let (was, is) = ((before.term, before.leader_id), (after.term, after.leader_id));
        bail!(Violation(format!("(term, leader) was {was:?} and became {is:?}")));
    }
    in_time.context("the writes did not finish in time")??;
    ensure!(resident < RESIDENT_MAX, "node {} uses {resident} bytes of memory", leader.id());
    ensure!(counts.without_delay.load(Relaxed) == 0, "some refusals had no retry delay");
    ensure!(counts.answered.load(Relaxed) > 0, "the flooder itself was never served");
    ensure!(counts.half_open.load(Relaxed) > 0, "no half-open connection was closed");
    for node in fleet.nodes() {
        ensure!(node.is_running(), "node {} has exited", node.id());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_keeps_its_role_and_serves_other_clients_while_one_client_floods_it() -> Result<()> {
    let _lock = SERIAL.lock().await;
    // Use the WAN profile for its longer Raft timeouts. Other tests share the cores and may delay a heartbeat.
    let fleet = registry().node_env("REEVE_REGISTRY_RAFT__PROFILE", "wan").start().await?;
    play(&fleet).await?;
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_is_elected_while_one_client_floods_the_remaining_nodes() -> Result<()> {
    let _lock = SERIAL.lock().await;
    let fleet = registry().node_env("REEVE_REGISTRY_RAFT__PROFILE", "wan").start().await?;
    let flooder = fleet.enroll(Role::Operator, "flooder", &[]).await?;
    let dead = fleet.leader().await?.id();
    let left = fleet.nodes().iter().filter(|node| node.id() != dead);
    let floods =
        left.map(|node| Flood::begin(node, &flooder, CONNECTIONS / 2, CALLS)).collect::<Result<Vec<_>>>()?;
    until("the limits to be reached", TIMEOUT, async || {
        let enough = |flood: &Flood| flood.counts.refused.load(Relaxed) >= REFUSED_MIN;
        Ok(floods.iter().all(enough).then_some(()))
    })
    .await?;
    fleet.node(dead)?.kill9()?;
    let new_leader = fleet.leader().await?.id();
    ensure!(new_leader != dead, "node {new_leader} is reported as the leader although it was killed");
    until("a change under the new leader", TIMEOUT, async || {
        fleet.token(Role::Service, "under-the-heir", "", &[]).await.map(Some)
    })
    .await?;
    for flood in floods {
        let counts = flood.end().await;
        println!("{counts:?}");
        ensure!(counts.without_delay.load(Relaxed) == 0, "some refusals had no retry delay");
    }
    fleet.node(dead)?.start()?;
    fleet.wait_all_ready().await?;
    nodes_agree::hold(&fleet).await?;
    fleet.shutdown().await
}

/// Runs the nodes without a dedicated consensus thread, to show why that thread is needed. The injected bug makes each
/// call block its worker thread, so that the result depends on the flood and not on the machine's speed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_catches_injected_bug_that_delays_heartbeats() -> Result<()> {
    let _lock = SERIAL.lock().await;
    let fleet = registry()
        .node_env("REEVE_MUTANT", "heavy_calls")
        .node_env("REEVE_REGISTRY_RUNTIME__WORKER_THREADS", "1")
        .node_env("REEVE_REGISTRY_RUNTIME__CONSENSUS_THREAD", "false")
        .start()
        .await?;
    match play(&fleet).await {
        Ok(()) => bail!("the flood did not delay any heartbeat"),
        Err(found) if is_broken(&found) => println!("{found:#}"),
        Err(unplayed) => return Err(unplayed),
    }
    fleet.shutdown().await
}
