//! If a node's state diverges, the cluster detects it. Only the diverged node stops, and the other nodes report the
//! divergence.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_chaos::chaos_fleet::registry;
use reeve_chaos::probes::metrics::metric;
use reeve_client::v1::Role;
use reeve_local::{Fleet, Node, until};

/// States are compared only after many writes, which can take more than a minute on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);
const FATAL: i32 = 70;

/// Starts a fleet in which an injected bug makes the state of node `odd` diverge, and waits until that node has exited.
pub(super) async fn without(odd: u64) -> Result<Fleet> {
    let fleet = registry().node_env_of(odd, "REEVE_MUTANT", "stray_state").start().await?;
    let strayed = fleet.node(odd)?;
    let mut written = 0;
    until("the diverged node to exit", TIMEOUT, async || {
        written += 1;
        fleet.token(Role::Service, &format!("w-{written}"), "", &[]).await?;
        Ok((!strayed.is_running()).then_some(()))
    })
    .await?;
    ensure!(strayed.exit_code() == Some(FATAL), "the node exited with {:?}", strayed.exit_code());
    Ok(fleet)
}

/// Waits until one of the remaining nodes reports the divergence.
pub(super) async fn is_reported(fleet: &Fleet, odd: u64) -> Result<()> {
    until("the metric to report the divergence", TIMEOUT, async || {
        for node in fleet.nodes().iter().filter(|node| node.id() != odd) {
            if number(node, "reeve_state_differed_last_timestamp_seconds").await? > 0 {
                return Ok(Some(()));
            }
        }
        Ok(None)
    })
    .await
}

async fn number(node: &Node, name: &str) -> Result<u64> {
    Ok(metric(node, name).await?.parse()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_node_is_stopped_and_refuses_to_restart() -> Result<()> {
    let fleet = without(3).await?;
    let strayed = fleet.node(3)?;
    strayed.start()?;
    until("the node to exit again", TIMEOUT, async || Ok((!strayed.is_running()).then_some(()))).await?;
    let log = std::fs::read_to_string(strayed.log())?;
    ensure!(
        log.contains("diverged.json prevents this node from starting"),
        "the node's log does not give the reason"
    );
    let others = fleet.nodes().iter().filter(|node| node.id() != 3);
    ensure!(others.into_iter().all(|node| node.is_running()), "a healthy node exited");
    fleet.token(Role::Service, "without-it", "", &[]).await?;
    is_reported(&fleet, 3).await?;
    until("the leader to report the missing voter", TIMEOUT, async || {
        let leader = fleet.leader().await?;
        let silent = number(leader, "reeve_raft_peer_silent_seconds{peer=\"3\"}").await?;
        let failed = number(leader, "reeve_raft_peer_send_failures_total{peer=\"3\"}").await?;
        Ok((silent > 0 && failed > 0).then_some(()))
    })
    .await?;
    fleet.shutdown().await
}
