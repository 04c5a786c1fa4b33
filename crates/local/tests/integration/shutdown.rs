//! A node shuts down gracefully, waiting only for the work in progress.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::grpc::v1::cluster_service_client::ClusterServiceClient;
use reeve_client::{grpc::Api, v1};
use reeve_local::{Fleet, Node, until};
use reeve_pki::{ExpectedNode, Tuning, channel, connector};
use reeve_proto::error::{Reason, info};
use rustix::process::{Pid, Signal, kill_process};
use tonic::{Request, Streaming};

/// Far longer than any step needs.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Sets the drain timeout to an hour. If the node waited for that timeout instead of exiting when its calls finish,
/// the test would fail.
const DRAIN: &str = "[runtime]\ndrain_ms = 3600000";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_shuts_down_in_order_and_waits_only_for_calls_in_progress() -> Result<()> {
    let no_regions: [&str; 0] = [];
    let builder = Fleet::builder().regions(no_regions).direct();
    let fleet = builder.node_settings(DRAIN.parse()?).start().await?;
    let first = fleet.leader().await?;
    let other = fleet.nodes().iter().find(|node| node.id() != first.id());
    let other = other.context("there is no other node")?;

    // Open two endless streams, and start a snapshot download. The download stays in progress until the test reads
    // more of it.
    let mut watch = watch(first).await?;
    let mut tail = tail(first).await?;
    let mut copy = copy(&fleet, first).await?;
    let pid = first.pid().and_then(Pid::from_raw).context("the leader is not running")?;
    kill_process(pid, Signal::TERM)?;

    // Leadership is transferred first.
    until("another leader", TIMEOUT, async || {
        let seen = get_cluster(other).await?;
        Ok((![0, first.id()].contains(&seen.leader_id)).then_some(()))
    })
    .await?;

    // Then the node ends its endless streams and stops accepting connections.
    let status = ends(&mut watch).await?;
    ensure!(info(&status).reason == Reason::NodeStopping, "the watch ended for another reason: {status}");
    let status = ends(&mut tail).await?;
    ensure!(
        info(&status).reason == Reason::NodeStopping,
        "the audit tail ended for another reason: {status}"
    );
    until("the listener to close", TIMEOUT, async || {
        let knocked = tokio::net::TcpStream::connect(first.address()).await;
        Ok(knocked.is_err().then_some(()))
    })
    .await?;

    // While a call is in progress, the node stays in the Raft group and receives new entries.
    fleet.token(v1::Role::Service, "while-it-leaves", "", &[]).await?;
    let leader = leader_of(&fleet, first).await?;
    let written = get_cluster(&leader).await?.applied_index;
    until("the stopping node to replicate the write", TIMEOUT, async || {
        let leader = leader_of(&fleet, first).await?;
        let seen = get_cluster(&leader).await?;
        let stopping = seen.nodes.iter().find(|node| node.id == first.id());
        Ok(stopping.filter(|node| node.matched_index >= written).map(drop))
    })
    .await?;
    ensure!(first.is_running(), "the node exited with a call in progress: {:?}", first.exit_code());

    // The call completes, and then the node exits.
    let mut sum = Vec::new();
    while let Some(piece) = tokio::time::timeout(TIMEOUT, copy.message()).await?? {
        sum = piece.sha256;
    }
    ensure!(sum.len() == 32, "the snapshot ended without its checksum");
    let code = until("the node to exit", TIMEOUT, async || Ok(first.exit_code())).await?;
    ensure!(code == 0, "the node exited with code {code}");
    in_order(first)
}

/// Checks that the node logged the shutdown's stages in order.
fn in_order(node: &Node) -> Result<()> {
    let log = std::fs::read_to_string(node.log())?;
    let log_messages = [
        "stopping: transferring leadership",
        "no longer accepting calls",
        "calls in progress have finished",
        "the streams of other nodes are closed",
        "stopped",
    ];
    let mut rest = log.as_str();
    for words in log_messages {
        let at = rest.find(words).with_context(|| format!("{words:?} is missing, or too early:\n{log}"))?;
        rest = &rest[at + words.len()..];
    }
    ensure!(!log.contains("did not finish in time"), "{log}");
    Ok(())
}

async fn watch(node: &Node) -> Result<Streaming<v1::WatchResponse>> {
    let request = v1::WatchRequest::default();
    let mut stream = node.api().resolver().watch(request).await?.into_inner();
    tokio::time::timeout(TIMEOUT, stream.message()).await??;
    Ok(stream)
}

async fn tail(node: &Node) -> Result<Streaming<v1::TailRecordsResponse>> {
    let request = v1::TailRecordsRequest { follow: true, ..Default::default() };
    let mut stream = node.api().audit().tail_records(request).await?.into_inner();
    tokio::time::timeout(TIMEOUT, stream.message()).await??;
    Ok(stream)
}

/// Starts a snapshot download with a flow-control window so small that the node must wait for the reader.
async fn copy(fleet: &Fleet, node: &Node) -> Result<Streaming<v1::SaveSnapshotResponse>> {
    let tuning = Tuning { stream_window_bytes: 64, ..Tuning::default() };
    let connector = connector(fleet.admin(), ExpectedNode::Node(node.id()))?;
    let channel = channel(node.address(), connector, &tuning)?;
    let request = Request::new(v1::SaveSnapshotRequest {});
    let mut stream = ClusterServiceClient::new(channel).save_snapshot(request).await?.into_inner();
    let first = tokio::time::timeout(TIMEOUT, stream.message()).await??;
    first.and_then(|first| first.about).context("the first message has no snapshot metadata")?;
    Ok(stream)
}

/// Reads a stream until the node ends it with an error.
async fn ends<T>(stream: &mut Streaming<T>) -> Result<tonic::Status> {
    loop {
        match tokio::time::timeout(TIMEOUT, stream.message()).await? {
            Ok(Some(_)) => {}
            Ok(None) => anyhow::bail!("the stream ended without an error status"),
            Err(status) => return Ok(status),
        }
    }
}

/// Returns the current leader. Fails if the stopping node is still the leader.
async fn leader_of(fleet: &Fleet, stopping: &Node) -> Result<std::sync::Arc<Node>> {
    let mut others = fleet.nodes().iter().filter(|node| node.id() != stopping.id());
    let other = others.next().context("there is no other node")?;
    let leader = get_cluster(other).await?.leader_id;
    let found = fleet.nodes().iter().find(|node| node.id() == leader);
    found.filter(|node| node.id() != stopping.id()).cloned().context("there is no leader")
}

async fn get_cluster(node: &Node) -> Result<v1::GetClusterResponse> {
    let api: Api = node.api();
    let mut request = Request::new(v1::GetClusterRequest::default());
    request.set_timeout(TIMEOUT);
    Ok(api.cluster().get_cluster(request).await?.into_inner())
}
