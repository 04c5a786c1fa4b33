//! A running fleet and the handles to its parts.

mod agent_template;
mod backup_stores;
mod builder;
mod external;
mod groups;
mod host_faults;
mod membership;
mod node_template;
mod start;
mod supervise;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::join_all;
use reeve_bootstrap::IdentityFiles;
use reeve_client::v1::read_level::Level;
use reeve_client::v1::{CreateJoinTokenRequest, GetClusterRequest, GetClusterResponse, ReadLevel, Role};
use reeve_client::{Credentials, JoinToken, KeyRequest, grpc::Api, join};
use tokio::task::JoinHandle;
use tonic::Request;

pub use self::builder::{Builder, RestartPolicy};
use crate::agent::Agent;
use crate::fault_proxy::FaultProxies;
use crate::leak_scan;
use crate::node::Node;
use crate::poll::until;
use crate::port_plan::PortPlan;
use crate::postgres::Postgres;
use crate::system::pid_file::PidFile;

const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a write to the registry. It is the longest that the registry accepts, because on a slow machine a
/// write may have to wait for an election.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Registry nodes, agents and PostgreSQL instances that live as long as this value.
pub struct Fleet {
    dir: PathBuf,
    plan: PortPlan,
    hops: FaultProxies,
    nodes: Vec<Arc<Node>>,
    agents: Vec<Arc<Agent>>,
    admin: Credentials,
    api: Api,
    supervisor: Option<JoinHandle<()>>,
    ledger: Arc<PidFile>,
    recipe: node_template::NodeTemplate,
    agent_template: agent_template::AgentTemplate,
    /// The folder of each schema channel that the fleet was started with.
    pub(crate) schemas: BTreeMap<String, PathBuf>,
    restart: RestartPolicy,
}

impl Fleet {
    /// Returns a builder. By default, the fleet has three nodes and one region, and keeps its files in a temporary
    /// folder.
    pub fn builder() -> Builder {
        Builder::new()
    }

    /// Whether a folder holds a fleet that can be started again.
    pub fn is_kept_in(dir: &Path) -> bool {
        dir.join(crate::port_plan::FILE).exists()
    }

    /// The folder with all configuration, identities, data and logs.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn cluster(&self) -> &str {
        &self.plan.cluster
    }

    pub(crate) fn ledger(&self) -> &Arc<PidFile> {
        &self.ledger
    }

    /// The fault proxies of all links.
    pub fn hops(&self) -> &FaultProxies {
        &self.hops
    }

    pub fn nodes(&self) -> &[Arc<Node>] {
        &self.nodes
    }

    /// The node with this id. Ids start at 1.
    pub fn node(&self, id: u64) -> Result<&Node> {
        let found = self.nodes.iter().find(|node| node.id() == id);
        found.map(Arc::as_ref).with_context(|| format!("there is no node {id}"))
    }

    pub fn agents(&self) -> &[Arc<Agent>] {
        &self.agents
    }

    pub fn agent(&self, name: &str) -> Result<&Agent> {
        let found = self.agents.iter().find(|agent| agent.name() == name);
        found.map(Arc::as_ref).with_context(|| format!("there is no agent {name}"))
    }

    /// An agent's PostgreSQL instance.
    pub fn postgres(&self, name: &str) -> Result<&Postgres> {
        Ok(self.agent(name)?.postgres())
    }

    /// The folder of a schema channel that the fleet was started with.
    pub fn schema_dir(&self, channel: &str) -> Result<&Path> {
        let found = self.schemas.get(channel).map(PathBuf::as_path);
        found.with_context(|| format!("no folder for channel {channel}"))
    }

    /// Every node's API address, through its proxy.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.address().to_owned()).collect()
    }

    /// An admin client that fails over between the nodes.
    pub fn api(&self) -> &Api {
        &self.api
    }

    pub fn admin(&self) -> &Credentials {
        &self.admin
    }

    /// The admin's identity on disk, for the command line.
    pub fn admin_files(&self) -> IdentityFiles {
        IdentityFiles::admin(&self.dir)
    }

    /// Waits until there is a running leader, and returns it. If the running nodes report different leaders, this
    /// function uses the report with the highest term.
    pub async fn leader(&self) -> Result<&Node> {
        match until("a leader", LEADER_TIMEOUT, async || self.leader_now().await).await {
            Ok(id) => self.node(id),
            Err(error) => Err(error.context(self.status_summary().await)),
        }
    }

    /// Each node's view of the cluster, for a timeout's error message.
    async fn status_summary(&self) -> String {
        let lines = self.nodes.iter().map(async |node| match node.is_running() {
            false => format!("node {} is not running", node.id()),
            true => match cluster(node).await {
                None => format!("node {} does not answer", node.id()),
                Some(seen) => {
                    let nodes = seen.nodes.iter().map(|one| (one.id, one.role()));
                    format!(
                        "node {}: term {}, leader {}, applied {}, nodes and roles {:?}",
                        node.id(),
                        seen.term,
                        seen.leader_id,
                        seen.applied_index,
                        nodes.collect::<Vec<_>>()
                    )
                }
            },
        });
        join_all(lines).await.join("; ")
    }

    async fn leader_now(&self) -> Result<Option<u64>> {
        let running: Vec<_> = self.nodes.iter().filter(|node| node.is_running()).collect();
        let views = join_all(running.iter().map(|node| view(node))).await;
        let newest = views.into_iter().flatten().max();
        let leader =
            newest.map(|(_, leader)| leader).filter(|id| running.iter().any(|node| node.id() == *id));
        Ok(leader)
    }

    /// Creates a join token. The new identity is limited to the tenants in `scope`, given as ids or slugs.
    pub async fn token(&self, role: Role, name: &str, region: &str, scope: &[&str]) -> Result<JoinToken> {
        self.create_token(CreateJoinTokenRequest {
            role: role.into(),
            name: name.to_owned(),
            region: region.to_owned(),
            tenants: scope.iter().map(|tenant| (*tenant).to_owned()).collect(),
            ..Default::default()
        })
        .await
    }

    async fn agent_token(&self, agent: &Agent) -> Result<JoinToken> {
        self.create_token(CreateJoinTokenRequest {
            role: Role::Agent.into(),
            name: agent.name().to_owned(),
            region: agent.region().to_owned(),
            group: agent.group().to_owned(),
            external: agent.is_external(),
            ..Default::default()
        })
        .await
    }

    async fn create_token(&self, mut order: CreateJoinTokenRequest) -> Result<JoinToken> {
        order.request_id = uuid::Uuid::new_v4().to_string();
        let name = order.name.clone();
        let mut order = Request::new(order);
        order.set_timeout(WRITE_TIMEOUT);
        let answer = self.api.access().create_join_token(order).await;
        let answer = answer.with_context(|| format!("a join token for {name:?}"))?.into_inner();
        Ok(JoinToken::parse(&answer.token)?)
    }

    /// Enrolls a new identity with this role, using a join token as a real client does. If `scope` is empty, the
    /// identity is not limited to particular tenants.
    pub async fn enroll(&self, role: Role, name: &str, scope: &[&str]) -> Result<Credentials> {
        let token = self.token(role, name, "", scope).await?;
        let key = KeyRequest::generate()?;
        let enrolled = join::enroll(&self.addresses(), &token, &key).await?;
        Ok(enrolled.identity.credentials)
    }

    /// Enrolls a new service identity, and returns a client that uses it. If `scope` is not empty, the identity is
    /// limited to the tenants in `scope`.
    pub async fn service_client(&self, name: &str, scope: &[&str]) -> Result<reeve_client::Fleet> {
        let credentials = self.enroll(Role::Service, name, scope).await?;
        Ok(reeve_client::Fleet::builder().nodes(self.addresses()).credentials(credentials).build()?)
    }

    /// Stops all processes gracefully. If the fleet was built with [`Builder::dir`], it can be restarted from that
    /// folder.
    pub async fn shutdown(self) -> Result<()> {
        self.shutdown_with_warnings().await.map(drop)
    }

    /// Like [`Fleet::shutdown`], and returns the errors with which agents have exited, such as for unarchived WAL.
    pub async fn shutdown_with_warnings(mut self) -> Result<Vec<String>> {
        self.retire();
        let mut warnings = Vec::new();
        for ended in join_all(self.agents.iter().map(|agent| agent.shut_down())).await {
            warnings.extend(ended?);
        }
        // Stop all PostgreSQL instances at once, in parallel. A primary with standbys is killed when its lease
        // expires, which happens soon after its agent has stopped. The clean shutdown must finish before then.
        let instances: Vec<Postgres> = self.agents.iter().map(|agent| agent.postgres().clone()).collect();
        let stopping = instances.into_iter().map(|pg| tokio::task::spawn_blocking(move || pg.stop_fast()));
        for stopped in join_all(stopping).await {
            stopped.context("stopping PostgreSQL")?;
        }
        for ended in join_all(self.nodes.iter().map(|node| node.stop())).await {
            ended?;
        }
        Ok(warnings)
    }

    /// Searches the logs and folders of all programs and PostgreSQL instances for plaintext secrets.
    pub fn leaks(&self) -> leak_scan::ScanResult {
        let nodes = self.nodes.iter().map(|node| (node.log(), node.config()));
        let agents = self.agents.iter().map(|agent| (agent.log(), agent.config()));
        let node_ports = nodes.chain(agents).flat_map(|(log, config)| [Some(log), config.parent()]);
        let root_key = fs::read_to_string(self.dir.join("root.key")).unwrap_or_default();
        leak_scan::search(node_ports.flatten().map(Path::to_owned), root_key.split_whitespace().next())
    }

    /// Restarts the supervisor, if there is one, with the fleet's current processes.
    fn supervise_again(&mut self) {
        if let Some(supervisor) = self.supervisor.take() {
            supervisor.abort();
            self.supervisor = supervise::start(self.restart, &self.nodes, &self.agents);
        }
    }

    /// Disables the automatic restart of processes that die.
    fn retire(&mut self) {
        if let Some(supervisor) = self.supervisor.take() {
            supervisor.abort();
        }
        self.nodes.iter().for_each(|node| node.process().retire());
        self.agents.iter().for_each(|agent| agent.process().retire());
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.retire();
        let nodes = self.nodes.iter().map(|node| node.kill9());
        let agents = self.agents.iter().map(|agent| agent.kill9());
        for error in nodes.chain(agents).filter_map(Result::err) {
            tracing::warn!(%error, "a process could not be stopped");
        }
        leak_scan::report(|| self.leaks());
        // Keep the logs if the test failed, or if REEVE_KEEP is set.
        let is_kept = std::thread::panicking() || std::env::var_os("REEVE_KEEP").is_some();
        if is_kept {
            eprintln!("the fleet's files are kept in {}", self.dir.display());
        }
        self.ledger.close(is_kept);
    }
}

/// The term and the leader according to one node.
async fn view(node: &Node) -> Option<(u64, u64)> {
    let cluster = cluster(node).await?;
    (cluster.leader_id != 0).then_some((cluster.term, cluster.leader_id))
}

/// The cluster according to one node's local state.
async fn cluster(node: &Node) -> Option<GetClusterResponse> {
    const TIMEOUT: Duration = Duration::from_secs(1);
    let level = ReadLevel { level: Some(Level::Stale(Default::default())) };
    let request = GetClusterRequest { read: Some(level), ..Default::default() };
    let answer = tokio::time::timeout(TIMEOUT, node.api().cluster().get_cluster(request)).await;
    Some(answer.ok()?.ok()?.into_inner())
}
