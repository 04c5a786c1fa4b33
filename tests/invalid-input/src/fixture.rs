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
/// The table knocks more often than any joiner, and begins more sessions than any agent.
const OFTEN: &str =
    "[limits]\nsessions_per_agent = 10000\nrates.join = { per_second = 10000, burst = 10000 }\n";
pub const CLUSTER: &str = "hospital";

/// Who asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    Admin,
    /// A service that sees cho-ray alone.
    Service,
    /// An agent beside the one that is at work.
    Agent,
    /// The registry's first node.
    Node,
    /// Somebody without a certificate.
    Nobody,
}

/// Three nodes, a region with a PostgreSQL and one without, and tenants.
///
/// | Tenant | is |
/// |---|---|
/// | cho-ray | active, with a domain |
/// | hue | suspended |
/// | bach-mai | active |
pub struct TestFleet {
    pub fleet: Fleet,
    pub service: Credentials,
    pub agent: Credentials,
    pub node: Credentials,
    /// A token for an auditor that nobody has used.
    pub token: JoinToken,
    /// A good request for a certificate.
    pub csr: String,
    /// The ids of cho-ray, and of the operation that brought it in.
    pub tenant: String,
    pub operation: String,
    /// The node that is asked. It does not lead: what is proposed goes the longest way.
    pub target_address: String,
    folders: tempfile::TempDir,
}

impl TestFleet {
    /// The request that made a region.
    pub const USED_ID: &str = "made-eu";

    pub async fn start() -> Result<TestFleet> {
        let folders = tempfile::tempdir()?;
        let mut fleet = Fleet::builder()
            .cluster(CLUSTER)
            .regions(["vn"])
            .node_settings(toml::from_str(OFTEN)?)
            .schema("ehr", examples_dir()?.join("ehr"))
            .direct();
        for (channel, spoil) in spoilt() {
            fleet = fleet.schema(channel, folder(folders.path(), channel, spoil)?);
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
        let follower = follower.context("one that does not lead")?;
        // From here on this node knows all of it.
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

    /// This fleet's values for the sample requests.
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

    /// An admin's calls to the node that is asked.
    pub fn api(&self) -> Result<Api> {
        let nodes = std::slice::from_ref(&self.target_address);
        Ok(Api::connect(nodes, self.fleet.admin())?)
    }

    /// A folder for what a test writes.
    pub fn folder(&self) -> &Path {
        self.folders.path()
    }

    /// All that the fleet's programs wrote to their logs.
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
        ensure!(ended.state() == State::Done, "it was not onboarded: {ended:?}");
    }
    let suspend =
        SuspendTenantRequest { request_id: request_id(), tenant: "hue".to_owned(), ..Default::default() };
    fleet.api().tenants().suspend_tenant(suspend).await?;
    let first = opened.swap_remove(0);
    Ok((first.tenant_id, first.id))
}

/// One that has joined, and has no PostgreSQL: it said that it does not answer.
async fn agent(fleet: &Fleet) -> Result<Credentials> {
    let token = fleet.token(Role::Agent, "vn-2", "vn", &[]).await?;
    let (own, postgres) = (KeyRequest::generate()?, KeyRequest::generate()?);
    let hosts = ["127.0.0.1".to_owned()];
    let joined = join::join_agent(&fleet.addresses(), &token, &own, &postgres, &hosts).await?;
    let credentials = joined.identity.credentials;
    introduce(fleet, &credentials).await?;
    Ok(credentials)
}

/// The agent says what the registry is to know of it.
async fn introduce(fleet: &Fleet, credentials: &Credentials) -> Result<()> {
    let hello_json = serde_json::json!({"hello": {"facts": agents::known()}});
    let kind = fields::pool()?.get_message_by_name("reeve.v1.SessionRequest");
    let hello = DynamicMessage::deserialize(kind.context("no session")?, hello_json)?;
    let hello: SessionRequest = hello.transcode_to()?;
    let own = Api::connect(&fleet.addresses(), credentials)?;
    let messages = tokio_stream::iter([hello]).chain(tokio_stream::pending());
    // The registry records the facts in the background, and only while the session lasts.
    let _session = own.agents().session(messages).await?;
    until("the agent's facts", TIMEOUT, async || {
        let request = GetGroupRequest { group: "vn-2".to_owned(), read: None };
        let group = fleet.api().groups().get_group(request).await?.into_inner().group;
        let members = group.context("no group")?.members;
        Ok(members.iter().any(|one| !one.postgres_version.is_empty()).then_some(()))
    })
    .await
}

/// What is done to a schema's `versions.toml`.
type SchemaMutation = fn(&str) -> String;

/// Channels whose folders are not as they should be.
pub fn spoilt() -> [(&'static str, SchemaMutation); 4] {
    [
        ("missing", |list| list.replace("number = 2\nname = \"places", "number = 7\nname = \"places")),
        ("twice", |list| list.replace("number = 2\nname = \"places", "number = 1\nname = \"places")),
        ("changed", |list| list.replace("082f755b", "182f755b")),
        ("outside", |list| list.replace("schema/V001", "../V001")),
    ]
}

fn folder(below: &Path, channel: &str, spoil: SchemaMutation) -> Result<PathBuf> {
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
    ensure!(spoilt != good, "{channel} is as it should be");
    std::fs::write(to.join("versions.toml"), spoilt)?;
    Ok(to)
}
