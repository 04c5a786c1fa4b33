//! Floods the registry with calls from one principal over many connections, without backing off.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result};
use reeve_client::Credentials;
use reeve_client::grpc::v1::cluster_service_client::ClusterServiceClient;
use reeve_client::grpc::v1::resolver_service_client::ResolverServiceClient;
use reeve_client::grpc::v1::tenant_service_client::TenantServiceClient;
use reeve_client::v1::{
    Claim, GetClusterRequest, ListTenantsRequest, ReadLevel, ResolveRequest, claim, read_level,
};
use reeve_local::Node;
use reeve_pki::{ExpectedNode, Tuning, channel, connector};
use reeve_proto::error::info;
use tokio::net::TcpSocket;
use tokio::task::JoinSet;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// How long each task sleeps between calls. Without the sleep, instant refusals would cause a busy loop.
const PAUSE: Duration = Duration::from_millis(2);
const LARGE_BYTES: usize = 700_000;
/// The source address of the half-open connections. It differs from the address of the calls, so that the node counts
/// these connections as coming from another client.
const ELSEWHERE: &str = "127.0.0.2:0";

/// The outcomes of the calls.
#[derive(Debug, Default)]
pub struct Counts {
    pub answered: AtomicU64,
    /// Rejected by a limit, with a retry delay.
    pub refused: AtomicU64,
    /// Rejected by a limit, without a retry delay.
    pub without_delay: AtomicU64,
    /// Failed for another reason, such as a closed connection or an expired deadline.
    pub broken: AtomicU64,
    pub half_open: AtomicU64,
}

/// A flood that goes on until it is stopped.
pub struct Flood {
    tasks: JoinSet<()>,
    goes_on: Arc<AtomicBool>,
    pub counts: Arc<Counts>,
}

impl Flood {
    /// Starts flooding one node. Opens `connections` connections, and makes `calls` concurrent calls on each. Also
    /// opens another `connections` half-open connections, which never send anything.
    pub fn begin(node: &Node, who: &Credentials, connections: usize, calls: usize) -> Result<Flood> {
        let mut flood =
            Flood { tasks: JoinSet::new(), goes_on: Arc::new(AtomicBool::new(true)), counts: Arc::default() };
        for _ in 0..connections {
            let dial = connector(who, ExpectedNode::AnyNode)?;
            let channel = channel(node.address(), dial, &Tuning::default())?;
            for number in 0..calls {
                let (channel, goes_on, counts) =
                    (channel.clone(), flood.goes_on.clone(), flood.counts.clone());
                flood.tasks.spawn(async move {
                    while goes_on.load(Relaxed) {
                        counts.note(&call(channel.clone(), number).await);
                        tokio::time::sleep(PAUSE).await;
                    }
                });
            }
        }
        let target = node.address().parse().context("the node's address")?;
        for _ in 0..connections {
            let (goes_on, counts) = (flood.goes_on.clone(), flood.counts.clone());
            flood.tasks.spawn(async move {
                while goes_on.load(Relaxed) {
                    // The node eventually closes the connection, and the loop then opens a new one.
                    if half_open(target).await.is_ok() {
                        counts.half_open.fetch_add(1, Relaxed);
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            });
        }
        Ok(flood)
    }

    /// Stops the flood, cancelling its calls.
    pub async fn end(mut self) -> Arc<Counts> {
        self.goes_on.store(false, Relaxed);
        self.tasks.shutdown().await;
        self.counts
    }
}

impl Counts {
    fn note(&self, ended: &Result<(), Status>) {
        let count = match ended {
            Ok(()) => &self.answered,
            Err(status) => match status.code() {
                Code::NotFound | Code::InvalidArgument => &self.answered,
                Code::ResourceExhausted if info(status).retry_after.is_some() => &self.refused,
                Code::ResourceExhausted => &self.without_delay,
                _ => &self.broken,
            },
        };
        count.fetch_add(1, Relaxed);
    }
}

/// Makes one call, whose kind depends on `number`.
async fn call(channel: Channel, number: usize) -> Result<(), Status> {
    let linearizable =
        || Some(ReadLevel { level: Some(read_level::Level::Linearizable(Default::default())) });
    let claim = |key: String| Some(Claim { kind: claim::Kind::Slug.into(), key });
    let resolve = |request: ResolveRequest| {
        let mut resolver = ResolverServiceClient::new(channel.clone());
        async move { resolver.resolve(request).await.map(drop) }
    };
    match number % 5 {
        0 => resolve(ResolveRequest { claim: claim("nobody".to_owned()), ..Default::default() }).await,
        1 => {
            resolve(ResolveRequest {
                claim: claim("nobody".to_owned()),
                read: linearizable(),
                ..Default::default()
            })
            .await
        }
        2 => resolve(ResolveRequest { claim: claim("x".repeat(LARGE_BYTES)), ..Default::default() }).await,
        3 => {
            let mut tenants = TenantServiceClient::new(channel);
            tenants.list_tenants(ListTenantsRequest::default()).await.map(drop)
        }
        _ => {
            let mut cluster = ClusterServiceClient::new(channel);
            // The most expensive call: it reads the node's entire state.
            let query = GetClusterRequest { with_state_hash: true, ..Default::default() };
            cluster.get_cluster(query).await.map(drop)
        }
    }
}

async fn half_open(target: std::net::SocketAddr) -> std::io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    let elsewhere = ELSEWHERE.parse().map_err(std::io::Error::other)?;
    socket.bind(elsewhere)?;
    let stream = socket.connect(target).await?;
    stream.readable().await
}
