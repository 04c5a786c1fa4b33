//! The command that creates a cluster.

use serde::{Deserialize, Serialize};

use crate::access::principal;
use crate::access::role::{Role, Scope};
use crate::cluster::version;
use crate::group::{self, Region};
use crate::ids::{NodeId, Stamp};
use crate::machine::audit_resource::AuditResource;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, Node, State};
use crate::secret::Sealed;
use crate::values::Name;

/// Creates the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BootstrapCluster {
    pub cluster: Name,
    pub cluster_id: String,
    pub root_ca_pem: String,
    /// Certificates of the issuing CA and the root.
    pub issuing_chain_pem: String,
    pub issuing_key: Sealed,
    /// The root CA's key. The registry needs it to renew the issuing CA automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub root_ca_key: Option<Sealed>,
    pub audit_key: Sealed,
    pub regions: Vec<Region>,
    pub admin: String,
    pub node: NodeId,
    pub api_address: String,
    pub peer_address: String,
    /// The initial cluster version, taken from the bootstrapping node. Pre-release builds that supported only the first
    /// cluster version did not write this field, so it defaults to that version.
    #[serde(default = "first_version", skip_serializing_if = "is_first_version")]
    pub version: u32,
}

fn first_version() -> u32 {
    version::FIRST
}

fn is_first_version(version: &u32) -> bool {
    *version == version::FIRST
}

pub(crate) fn apply(state: &mut State, at: Stamp, command: BootstrapCluster) -> Result<Change, Refusal> {
    for region in command.regions {
        group::create_region(state, region)?;
    }
    state.cluster.name = command.cluster.to_string();
    state.cluster.id = command.cluster_id;
    state.cluster.version = command.version;
    state.cluster.root_ca_pem = command.root_ca_pem;
    state.cluster.issuing_chain_pem = command.issuing_chain_pem;
    state.cluster.issuing_key = Some(command.issuing_key);
    state.ca.root_key = command.root_ca_key;
    state.cluster.audit_key = Some(command.audit_key);
    state.policy_rev = 1;
    let node = Node {
        id: command.node,
        api: command.api_address,
        peer: command.peer_address,
        joined: at,
        successor: None,
    };
    state.next_node = command.node.next();
    let principal = format!("spiffe://{}/node/{}", state.cluster.name, command.node);
    state.nodes.insert(command.node, node);
    principal::admit(state, at, &principal, Role::Node, Scope::Fleet);
    principal::admit(state, at, &command.admin, Role::Admin, Scope::Fleet);
    Ok(Change::of(AuditResource::Cluster))
}
