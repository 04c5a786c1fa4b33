//! Replaces the expired certificate of a stopped node. The new certificate is signed with the CA's issuing key, which
//! is read from the node's own data.
//!
//! This must work without a quorum, because nodes with expired certificates cannot form a quorum. The new certificate
//! is short-lived. As soon as there is a leader, the node exchanges it for an ordinary certificate, which is recorded
//! in the audit log.

use std::time::SystemTime;

use anyhow::{Context, ensure};
use reeve_domain::NodeId;
use reeve_pki::{Credentials, KeyRequest, Kind, SpiffeId, Usage};

use crate::authority::{issue_offline, renew};
use crate::config::Config;
use reeve_consensus::{SurvivingNode, read_survivor};

const REJOIN: &str = "once the other nodes are running, bring this node back with `rejoin --token-file`";

/// Writes a new certificate and key, and returns the node's id.
pub fn renew(config: &Config) -> anyhow::Result<u64> {
    let (root, sealer) = super::unlock(config)?;
    let node = SurvivingNode::take(&config.data_dir).context("data_dir")?;
    let (state, _) = read_survivor(&config.data_dir, &node.cluster, sealer, |_| Ok(()))
        .with_context(|| format!("data_dir: the node's data cannot be read; {REJOIN}"))?;
    let id = node.node_id;
    let member = state.nodes.get(&NodeId(id));
    let member =
        member.with_context(|| format!("node {id} is not a member according to its own data; {REJOIN}"))?;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
    let behind_s = (state.clock.0 / 1_000).saturating_sub(now.as_secs());
    ensure!(
        behind_s <= reeve_pki::ca::SKEW.as_secs(),
        "this machine's clock is {} hours behind the node's last log entry; set the clock first",
        behind_s / 3_600
    );

    let spiffe = SpiffeId::new(&node.cluster, Kind::Node(id))?;
    let usage = Usage::node_at([member.api.as_str(), member.peer.as_str()]);
    let request = KeyRequest::generate()?;
    let chain = issue_offline(&root, &state, &request.csr_pem, &spiffe, usage, renew::RECOVERY_TTL)?;
    let identity = &config.identity;
    let trusted = std::fs::read_to_string(&identity.ca).context("identity.ca")?;
    Credentials::from_pem(&chain, &request.key_pem, &trusted)
        .context("identity.ca is not this cluster's root")?;
    renew::swap(identity, &chain, &request.key_pem)
        .context("identity: the new certificate cannot be written")?;
    Ok(id)
}
