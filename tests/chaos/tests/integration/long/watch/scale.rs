//! Ten thousand watchers on one node each receive every change, at a small cost per watcher.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use reeve_chaos::probes::memory::{has_huge_pages, resident_bytes};
use reeve_client::grpc::v1::resolver_service_client::ResolverServiceClient;
use reeve_client::v1::watch_response::Event;
use reeve_client::v1::{
    GetClusterRequest, ResumeTenantRequest, SuspendTenantRequest, WatchRequest, WatchResponse,
};
use reeve_client::{Error, grpc::Api, request_id};
use reeve_local::{Fleet, fake_agent, tenants, until};
use reeve_pki::{ExpectedNode, Tuning, channel, connector};
use tonic::transport::Channel;
use tonic::{Code, Streaming};

const CONNECTIONS: usize = 100;
const STREAMS_EACH: usize = 100;
const CHANGES: usize = 4;
/// The delay before retrying a temporarily refused connection.
const PAUSE: Duration = Duration::from_millis(100);
/// The limit for the node's memory per watcher.
const BYTES_EACH_MAX: u64 = 64 << 10;
const TIMEOUT: Duration = Duration::from_secs(240);

async fn open(channel: Channel, after_revision: u64) -> Result<Streaming<WatchResponse>> {
    loop {
        let request = WatchRequest {
            after_revision,
            bookmark_interval: Duration::from_secs(10).try_into().ok(),
            ..Default::default()
        };
        match ResolverServiceClient::new(channel.clone()).watch(request).await {
            Ok(opened) => return Ok(opened.into_inner()),
            Err(status) if Error::from(status.clone()).is_transient() => tokio::time::sleep(PAUSE).await,
            Err(status) => return Err(status.into()),
        }
    }
}

/// Suspends or resumes the tenant, and returns the change's revision.
async fn change(api: &Api, tenant: &str, number: usize, request_id: &str) -> Result<u64> {
    let (tenant, request_id) = (tenant.to_owned(), request_id.to_owned());
    let mut api = api.tenants();
    let answer = if number.is_multiple_of(2) {
        let order = SuspendTenantRequest { request_id, tenant, ..Default::default() };
        api.suspend_tenant(order).await?.into_inner().tenant
    } else {
        let order = ResumeTenantRequest { request_id, tenant, ..Default::default() };
        api.resume_tenant(order).await?.into_inner().tenant
    };
    Ok(answer.context("no tenant")?.mod_revision)
}

/// Reads until this revision arrives, and returns all revisions received.
async fn hear(
    channel: Channel,
    mut stream: Streaming<WatchResponse>,
    after: u64,
    upto: u64,
) -> Result<Vec<u64>> {
    let mut received = Vec::new();
    while received.last().is_none_or(|last| *last < upto) {
        let message = match stream.message().await {
            // A watch begins with a linearizable read, which can time out on an overloaded node. In that case, reopen
            // the stream.
            Err(status) if received.is_empty() && status.code() == Code::Unavailable => {
                stream = open(channel.clone(), after).await?;
                continue;
            }
            message => message?.context("a stream ended")?,
        };
        match message.event.context("an empty message")? {
            Event::Delta(delta) => received.push(delta.revision),
            Event::Bookmark(_) => {}
            other => anyhow::bail!("{other:?}"),
        }
    }
    Ok(received)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_watchers_on_one_node_receive_each_change() -> Result<()> {
    let no_regions: [&str; 0] = [];
    let fleet = Fleet::builder().nodes(1).regions(no_regions).direct().start().await?;
    let _hands = fake_agent::region(&fleet, "vn", 1).await?;
    let order = tenants::order("watched", "watched.example", "vn", "ehr");
    let made = tenants::create(fleet.api(), order).await?;
    tenants::ended(fleet.api(), &made.id, TIMEOUT).await?;

    let node = fleet.node(1)?;
    let mut cluster = node.api().cluster();
    let now = cluster.get_cluster(GetClusterRequest::default()).await?.into_inner();
    let after = now.freshness.context("no freshness")?.revision;
    ensure!(!has_huge_pages(node)?, "the node uses huge pages, which would distort the memory measurement");
    let before = resident_bytes(node)?;
    let mut channels = Vec::new();
    for _ in 0..CONNECTIONS {
        let dial = connector(fleet.admin(), ExpectedNode::AnyNode)?;
        let channel = channel(node.address(), dial, &Tuning::default())?;
        channels.extend(std::iter::repeat_n(channel, STREAMS_EACH));
    }
    let opening = channels.iter().map(|channel| open(channel.clone(), after));
    let streams = tokio::time::timeout(TIMEOUT, try_join_all(opening)).await??;
    let opened = resident_bytes(node)?;

    let mut changes = Vec::new();
    for number in 0..CHANGES {
        // An overloaded node may time out. Retry with the same request id, so that the change is applied once.
        let id = request_id();
        let make = async || change(fleet.api(), "watched", number, &id).await.map(Some);
        changes.push(until("a change", TIMEOUT, make).await?);
    }
    let last = *changes.last().context("no change")?;
    let watchers = channels.into_iter().zip(streams);
    let hearing = try_join_all(watchers.map(|(channel, stream)| hear(channel, stream, after, last)));
    let received =
        tokio::time::timeout(TIMEOUT, hearing).await.context("some watchers missed a change")??;
    let most = opened.max(resident_bytes(node)?);
    let each = most.saturating_sub(before) / received.len() as u64;
    println!(
        "{} watchers, {each} bytes each; RSS {before} at first, {opened} once open, {most} at most",
        received.len()
    );

    ensure!(received.len() == CONNECTIONS * STREAMS_EACH, "{} watchers", received.len());
    let odd = received.iter().find(|received| **received != changes);
    ensure!(odd.is_none(), "a watcher received {odd:?}, but the changes were {changes:?}");
    ensure!(each < BYTES_EACH_MAX, "a watcher costs {each} bytes");
    fleet.shutdown().await
}
