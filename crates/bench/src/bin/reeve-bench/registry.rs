//! Runs a three-node registry with fake agents. Its tenants have no real databases.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use reeve_bench::summary::Settings;
use reeve_client::v1::{ResolveRequest, Role, Tenant};
use reeve_client::{Credentials, grpc::reason, v1};
use reeve_load_generator::target::Target;
use reeve_load_generator::{resolve, write};
use reeve_local::{Binaries, Fleet, Node, fake_agent, tenants, until};
use tokio::task::JoinSet;
use toml::Table;

use crate::plan::NODES;

pub const REGION: &str = "vn";
/// The number of fake agents that share the onboarding steps. Each handles one step at a time.
const HANDS: usize = 4;
const CREATING: usize = 32;
const QUEUE_PAUSE: Duration = Duration::from_millis(100);
const ONBOARD_TIMEOUT: Duration = Duration::from_secs(600);
const WHOLE_TIMEOUT: Duration = Duration::from_secs(300);

pub struct Registry {
    fleet: Fleet,
    pub tenants: Vec<Tenant>,
    pub claims: Arc<[v1::Claim]>,
    pub changes: Arc<[v1::UpdateTenantRequest]>,
    _hands: JoinSet<()>,
}

impl Registry {
    pub async fn start(program: PathBuf, count: usize) -> Result<Registry> {
        let fleet = fleet(&program, "bench").await?;
        let hands = fake_agent::region(&fleet, REGION, HANDS).await?;
        onboard(&fleet, count).await?;
        let target = Target::new(fleet.addresses(), fleet.admin().clone())?;
        let tenants = target.tenants().await?;
        ensure!(tenants.len() == count, "{} of {count} tenants exist", tenants.len());
        Ok(Registry {
            claims: resolve::claims(&tenants),
            changes: write::changes(tenants.clone()),
            tenants,
            fleet,
            _hands: hands,
        })
    }

    /// The nodes' addresses. The leader is last, so that a load with only one connection uses a follower.
    pub async fn endpoints(&self) -> Result<Vec<String>> {
        let leader = self.fleet.leader().await?.address().to_owned();
        let mut endpoints = self.fleet.addresses();
        endpoints.sort_by_key(|endpoint| *endpoint == leader);
        Ok(endpoints)
    }

    /// Returns the addresses and credentials for sending a load as the admin.
    pub async fn target(&self) -> Result<Target> {
        Ok(Target::new(self.endpoints().await?, self.fleet.admin().clone())?)
    }

    /// Like `target`, but enrolls a new operator and uses its credentials. Each write load needs its own operator,
    /// because the registry saves the request id of every write and limits the number of saved ids per client
    /// identity.
    pub async fn target_as(&self, name: &str) -> Result<Target> {
        let credentials: Credentials = self.fleet.enroll(Role::Operator, name, &[]).await?;
        Ok(Target::new(self.endpoints().await?, credentials)?)
    }

    /// The nodes' process ids.
    pub fn pids(&self) -> Vec<i32> {
        self.fleet.nodes().iter().filter_map(|node| node.pid()).collect()
    }

    /// The current leader.
    pub async fn leader(&self) -> Result<&Node> {
        self.fleet.leader().await
    }

    pub async fn wait_all_ready(&self) -> Result<()> {
        self.fleet.wait_all_ready().await
    }

    /// Restarts the nodes one at a time.
    pub async fn restart_each(&self) -> Result<()> {
        restart_each(&self.fleet).await
    }

    /// Returns an encoded `Resolve` response. The server's CA certificate is left out, as it is for a client that
    /// already has that certificate.
    pub async fn resolved(&self) -> Result<Vec<u8>> {
        let request = ResolveRequest { claim: self.claims.first().cloned(), ..Default::default() };
        let mut answer = self.fleet.api().resolver().resolve(request).await?.into_inner();
        let resolution = answer.resolution.as_mut().context("no resolution")?;
        resolution.server_ca_pem.clear();
        Ok(answer.encode_to_vec())
    }

    /// An encoded update request.
    pub fn changed(&self) -> Vec<u8> {
        write::nth(&self.changes, 0).encode_to_vec()
    }

    pub async fn shutdown(self) -> Result<()> {
        self.fleet.shutdown().await
    }
}

/// Starts three nodes without tenants.
pub async fn fleet(program: &Path, cluster: &str) -> Result<Fleet> {
    growing(program, cluster, 0).await
}

/// Like `fleet`, but some of the three nodes are spares that have not joined yet. `later` is the number of spares.
pub async fn growing(program: &Path, cluster: &str, later: u64) -> Result<Fleet> {
    ensure!(program.is_file(), "there is no {}; build it first", program.display());
    let no_agents: [&str; 0] = [];
    let binaries = Binaries {
        registry: program.to_owned(),
        // The path is unused, because no real agent is started.
        agent: PathBuf::new(),
    };
    let fleet = Fleet::builder()
        .cluster(cluster)
        .nodes(NODES as u64 - later)
        .spares(later)
        .regions(no_agents)
        .node_settings(settings())
        .binaries(binaries)
        .direct();
    fleet.start().await.context("starting the registry")
}

/// Restarts the nodes one at a time.
pub async fn restart_each(fleet: &Fleet) -> Result<()> {
    for node in fleet.nodes() {
        node.stop().await?;
        node.start()?;
        wait_all_ready(fleet).await?;
    }
    Ok(())
}

/// Waits until every node is a voter. This has a longer timeout than `Fleet::wait_all_ready`.
pub async fn wait_all_ready(fleet: &Fleet) -> Result<()> {
    until("every node to become a voter", WHOLE_TIMEOUT, async || fleet.wait_all_ready().await.map(Some))
        .await
}

/// Adds the numbers of failed calls to a row's settings.
pub fn failed(settings: Settings, ours: u64, peer: u64) -> Settings {
    Settings { failed: [ours, peer], ..settings }
}

fn settings() -> Table {
    toml::toml! {
        [bench]
        empty = true

        // Raise the rate limit for joining the cluster, because hundreds of fake agents join from one address.
        [limits.rates.join]
        per_second = 20
        burst = 2000
    }
}

async fn onboard(fleet: &Fleet, count: usize) -> Result<()> {
    // Raise the limits, because fake agents can handle more concurrent operations than a real PostgreSQL server.
    let limits = v1::SetOperationLimitsRequest {
        request_id: reeve_client::request_id(),
        limits: Some(v1::OperationLimits { per_server: 64, per_region: 1_000 }),
        instead_of: None,
        ..Default::default()
    };
    fleet.api().operations().set_operation_limits(limits).await?;
    let create = |number| {
        let slug = format!("clinic-{number}");
        let order = tenants::order(&slug, &format!("{slug}.example"), REGION, "ehr");
        async move {
            loop {
                let response = fleet.api().tenants().create_tenant(order.clone()).await;
                match response {
                    Ok(_) => return Ok(()),
                    // The operation queue is full.
                    Err(refused) if reason(&refused) == Some(v1::ErrorReason::QueueFull) => {
                        tokio::time::sleep(QUEUE_PAUSE).await;
                    }
                    Err(refused) => return Err(anyhow::Error::from(refused).context(slug)),
                }
            }
        }
    };
    stream::iter((0..count).map(create)).buffer_unordered(CREATING).try_collect::<()>().await?;
    let target = Target::new(fleet.addresses(), fleet.admin().clone())?;
    until("every tenant to be active", ONBOARD_TIMEOUT, async || {
        let active = target.tenants().await?.len();
        ensure!(active == count, "{active} of {count} are active");
        Ok(Some(()))
    })
    .await
}
