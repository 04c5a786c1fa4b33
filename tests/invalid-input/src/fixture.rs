//! The fleet under test and the identities that call it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use prost_reflect::DynamicMessage;
use reeve_client::v1::operation::State;
use reeve_client::v1::{
    CreateRegionRequest, GetGroupRequest, GetTenantRequest, ReadLevel, Region, Role, SessionRequest,
    SuspendTenantRequest, read_level,
};
use reeve_client::{JoinToken, KeyRequest, grpc::Api, join, request_id};
use reeve_local::{Fleet, examples_dir, tenants, until};
use reeve_pki::{Credentials, ExpectedNode, Tuning, channel, connector, pinned};
use tokio_stream::StreamExt;
use tonic::transport::Channel;

use crate::fields;
use crate::table::{FleetValues, agents};

const TIMEOUT: Duration = Duration::from_secs(120);
/// Node settings that raise two limits. The tests make more join attempts and open more agent sessions than the
/// defaults allow.
const OFTEN: &str =
    "[limits]\nsessions_per_agent = 10000\nrates.join = { per_second = 10000, burst = 10000 }\n";
pub const CLUSTER: &str = "hospital";

/// The identity that makes a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    Admin,
    /// A service that may see only the tenant cho-ray.
    Service,
    /// The agent vn-2. It has joined the fleet, but no agent process runs for it.
    Agent,
    /// The registry's first node.
    Node,
    /// A client without a certificate.
    Nobody,
}

/// A fleet of three registry nodes. The region vn has a PostgreSQL server, and the region eu is empty. The fleet has
/// these tenants:
///
/// | Tenant | State |
/// |---|---|
/// | cho-ray | active, with a domain |
/// | hue | suspended |
/// | bach-mai | active |
pub struct TestFleet {
    pub fleet: Fleet,
    pub service: Credentials,
    pub agent: Credentials,
    pub node: Credentials,
    /// An unused join token for an auditor.
    pub token: JoinToken,
    /// A valid certificate signing request.
    pub csr: String,
    /// The id of cho-ray.
    pub tenant: String,
    /// The id of the operation that created cho-ray.
    pub operation: String,
    /// The address of the target node, to which the tests send their calls. That node is a follower, so each write
    /// also tests forwarding to the leader.
    pub target_address: String,
    folders: tempfile::TempDir,
}

impl TestFleet {
    /// The id of the request that created the region eu.
    pub const USED_ID: &str = "made-eu";

    pub async fn start() -> Result<TestFleet> {
        let folders = tempfile::tempdir()?;
        let fleet = Fleet::builder()
            .cluster(CLUSTER)
            .regions(["vn"])
            .node_settings(toml::from_str(OFTEN)?)
            .schema("ehr", examples_dir()?.join("ehr"))
            .direct();
        for (channel, spoil) in spoilt() {
            write_folder(folders.path(), channel, spoil)?;
        }
        let fleet = fleet.start().await?;
        let region = CreateRegionRequest {
            request_id: TestFleet::USED_ID.to_owned(),
            region: Some(Region { name: "eu".to_owned(), ..Default::default() }),
            ..Default::default()
        };
        fleet.api().groups().create_region(region).await?;
        let (tenant, operation) = bring_in(&fleet).await?;
        let service = fleet.enroll(Role::Service, "ehr", &["cho-ray"]).await?;
        let agent = agent(&fleet).await?;
        let of_node = |name: &str| fleet.dir().join("n1").join(name);
        let node =
            Credentials::from_files(&of_node("node.crt"), &of_node("node.key.pem"), &of_node("root.crt"))?;
        let leader = fleet.leader().await?.id();
        let follower = fleet.nodes().iter().find(|node| node.id() != leader);
        let follower = follower.context("the fleet has no follower")?;
        // Wait until the follower has applied all of the setup.
        let found = get(fleet.api(), None).await?;
        let here = read_level::Level::AtLeastRevision(found);
        get(&follower.api(), Some(here)).await?;
        Ok(TestFleet {
            target_address: follower.address().to_owned(),
            csr: KeyRequest::generate()?.csr_pem,
            token: fleet.token(Role::Auditor, "vera", "", &[]).await?,
            service,
            agent,
            node,
            tenant,
            operation,
            folders,
            fleet,
        })
    }

    /// The ids, token and certificate signing request that the sample requests need to be valid for this fleet.
    pub fn values(&self) -> FleetValues {
        FleetValues {
            tenant: self.tenant.clone(),
            operation: self.operation.clone(),
            csr: self.csr.clone(),
            token_id: self.token.id().to_owned(),
            token_secret: self.token.secret_text().to_string(),
        }
    }

    /// A connection to the target node.
    pub fn channel(&self, who: Caller) -> Result<Channel> {
        let credentials = match who {
            Caller::Admin => self.fleet.admin(),
            Caller::Service => &self.service,
            Caller::Agent => &self.agent,
            Caller::Node => &self.node,
            Caller::Nobody => {
                let dial = pinned(self.token.pin())?;
                return Ok(channel(&self.target_address, dial, &Tuning::default())?);
            }
        };
        let dial = connector(credentials, ExpectedNode::AnyNode)?;
        Ok(channel(&self.target_address, dial, &Tuning::default())?)
    }

    /// An admin's client for the target node.
    pub fn api(&self) -> Result<Api> {
        let nodes = std::slice::from_ref(&self.target_address);
        Ok(Api::connect(nodes, self.fleet.admin())?)
    }

    /// A temporary folder for the test's files.
    pub fn folder(&self) -> &Path {
        self.folders.path()
    }

    /// The path and contents of the log file of every node and agent.
    pub fn logs(&self) -> Result<Vec<(PathBuf, String)>> {
        let nodes = self.fleet.nodes().iter().map(|node| node.log().to_owned());
        let agents = self.fleet.agents().iter().map(|agent| agent.log().to_owned());
        let logs = nodes.chain(agents).map(|path| {
            let text = String::from_utf8_lossy(&std::fs::read(&path)?).into_owned();
            Ok((path, text))
        });
        logs.collect()
    }
}

async fn get(api: &Api, level: Option<read_level::Level>) -> Result<u64> {
    let request = GetTenantRequest {
        tenant: "cho-ray".to_owned(),
        read: level.map(|level| ReadLevel { level: Some(level) }),
    };
    let found = api.tenants().get_tenant(request).await?.into_inner();
    Ok(found.freshness.context("no freshness")?.revision)
}

async fn bring_in(fleet: &Fleet) -> Result<(String, String)> {
    let mut opened = Vec::new();
    for slug in ["cho-ray", "hue", "bach-mai"] {
        let order = tenants::order(slug, &format!("{slug}.example"), "vn", "ehr");
        opened.push(tenants::create(fleet.api(), order).await?);
    }
    for operation in &opened {
        let ended = tenants::ended(fleet.api(), &operation.id, TIMEOUT).await?;
        ensure!(ended.state() == State::Done, "a tenant was not onboarded: {ended:?}");
    }
    let suspend =
        SuspendTenantRequest { request_id: request_id(), tenant: "hue".to_owned(), ..Default::default() };
    fleet.api().tenants().suspend_tenant(suspend).await?;
    let first = opened.swap_remove(0);
    Ok((first.tenant_id, first.id))
}

/// Adds the agent vn-2 to the fleet. The agent reports that its PostgreSQL server is down.
async fn agent(fleet: &Fleet) -> Result<Credentials> {
    let token = fleet.token(Role::Agent, "vn-2", "vn", &[]).await?;
    let (own, postgres) = (KeyRequest::generate()?, KeyRequest::generate()?);
    let hosts = ["127.0.0.1".to_owned()];
    let joined = join::join_agent(&fleet.addresses(), &token, &own, &postgres, &hosts).await?;
    let credentials = joined.identity.credentials;
    introduce(fleet, &credentials).await?;
    Ok(credentials)
}

/// Opens an agent session, and sends the `hello` message that describes the agent's PostgreSQL server. Waits until the
/// registry has stored these facts.
async fn introduce(fleet: &Fleet, credentials: &Credentials) -> Result<()> {
    let hello_json = serde_json::json!({"hello": {"facts": agents::known()}});
    let kind = fields::pool()?.get_message_by_name("reeve.v1.SessionRequest");
    let hello = DynamicMessage::deserialize(kind.context("no session")?, hello_json)?;
    let hello: SessionRequest = hello.transcode_to()?;
    let own = Api::connect(&fleet.addresses(), credentials)?;
    let messages = tokio_stream::iter([hello]).chain(tokio_stream::pending());
    // Keep the session open. The registry stores the facts in the background, and stops trying when the session ends.
    let _session = own.agents().session(messages).await?;
    until("the agent's facts", TIMEOUT, async || {
        let request = GetGroupRequest { group: "vn-2".to_owned(), read: None };
        let group = fleet.api().groups().get_group(request).await?.into_inner().group;
        let members = group.context("no group")?.members;
        Ok(members.iter().any(|one| !one.postgres_version.is_empty()).then_some(()))
    })
    .await
}

/// An edit of a schema's `versions.toml`.
type SchemaMutation = fn(&str) -> String;

/// The migration channels whose schema folder is invalid on purpose. Each entry has the channel's name and the edit
/// that makes the folder invalid.
pub fn spoilt() -> [(&'static str, SchemaMutation); 4] {
    [
        ("missing", |list| list.replace("number = 2\nname = \"places", "number = 7\nname = \"places")),
        ("twice", |list| list.replace("number = 2\nname = \"places", "number = 1\nname = \"places")),
        ("changed", |list| list.replace("082f755b", "182f755b")),
        ("outside", |list| list.replace("schema/V001", "../V001")),
    ]
}

fn write_folder(below: &Path, channel: &str, spoil: SchemaMutation) -> Result<()> {
    let (from, to) = (examples_dir()?.join("ehr"), below.join(channel));
    for part in ["schema", "seed"] {
        std::fs::create_dir_all(to.join(part))?;
        for file in std::fs::read_dir(from.join(part))? {
            let file = file?;
            std::fs::copy(file.path(), to.join(part).join(file.file_name()))?;
        }
    }
    let good = std::fs::read_to_string(from.join("versions.toml"))?;
    let good = good.replace("channel = \"ehr\"", &format!("channel = \"{channel}\""));
    let spoilt = spoil(&good);
    ensure!(spoilt != good, "{channel} was not changed by its edit");
    std::fs::write(to.join("versions.toml"), spoilt)?;
    Ok(())
}
