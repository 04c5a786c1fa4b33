//! Creates the cluster on its first node, once, from the file that `reeve cluster init` wrote.
//!
//! A crash at any point is safe: the file stays until the cluster exists, and a second bootstrap is refused.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use reeve_domain::audit::Seed;
use reeve_domain::cluster::bootstrap::BootstrapCluster;
use reeve_domain::group::Region;
use reeve_domain::machine::entry::FORMAT;
use reeve_domain::values::Name;
use reeve_domain::{Actor, Command, Entry, NodeId, Refusal, Stamp};
use reeve_storage::files;
use serde::{Deserialize, Deserializer};
use tokio::time::Instant;
use tracing::info;
use zeroize::Zeroizing;

use crate::authority::{FLEET_AUDIT_KEY, ISSUING_KEY, ROOT_CA_KEY, seal_new_key};
use crate::keys::KeyProvider;
use reeve_consensus::{Consensus, ForwardedProposal};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The contents of `bootstrap.json`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bootstrap {
    pub cluster: String,
    pub cluster_id: String,
    pub root_ca_pem: String,
    pub issuing_chain_pem: String,
    /// The issuing CA's key. The root CA's key may follow it as a second PEM block.
    #[serde(deserialize_with = "wiped")]
    issuing_key_pem: Zeroizing<String>,
    pub admin: String,
    pub regions: Vec<BootstrapRegion>,
    pub node_id: u64,
    pub api_address: String,
    pub peer_address: String,
    /// The checksum of all other fields. Older releases wrote none.
    #[serde(default)]
    crc32c: Option<u32>,
}

impl Bootstrap {
    /// Computes the checksum in the same way as `cluster init`. It covers the single-valued fields, and then every
    /// region's name and display name. A zero byte follows each value.
    fn sum(&self) -> u32 {
        let node = self.node_id.to_string();
        let fields = [
            self.cluster.as_str(),
            &self.cluster_id,
            &self.root_ca_pem,
            &self.issuing_chain_pem,
            &self.issuing_key_pem,
            &self.admin,
            &node,
            &self.api_address,
            &self.peer_address,
        ];
        let regions = self.regions.iter().flat_map(|r| [r.name.as_str(), r.display_name.as_str()]);
        fields
            .into_iter()
            .chain(regions)
            .fold(0, |sum, field| crc32c::crc32c_append(crc32c::crc32c_append(sum, field.as_bytes()), &[0]))
    }
}

/// Deserializes a string that is wiped from memory when dropped.
fn wiped<'de, D: Deserializer<'de>>(from: D) -> Result<Zeroizing<String>, D::Error> {
    String::deserialize(from).map(Zeroizing::new)
}

/// One of the cluster's initial regions.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BootstrapRegion {
    name: String,
    display_name: String,
}

/// The path of the bootstrap file.
pub fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("bootstrap.json")
}

/// Reads the bootstrap file. The file exists only on a cluster's first node, and only until the cluster is created.
pub fn read(data_dir: &Path) -> anyhow::Result<Option<Bootstrap>> {
    let path = path(data_dir);
    if !path.exists() {
        return Ok(None);
    }
    let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let text = Zeroizing::new(text);
    let read: Bootstrap = serde_json::from_str(&text)
        .with_context(|| format!("{} is not a valid bootstrap file", path.display()))?;
    if read.crc32c.is_some_and(|sum| sum != read.sum()) {
        bail!(
            "{} is damaged: its checksum does not match; create the cluster again, or copy this file again \
             from where it was created",
            path.display()
        );
    }
    Ok(Some(read))
}

/// Creates the cluster, then wipes the bootstrap file, because the file holds the issuing CA's key in plain text. From
/// then on, the State holds that key in encrypted form.
pub async fn found(
    consensus: &Consensus,
    root: &dyn KeyProvider,
    bootstrap: Bootstrap,
    data_dir: &Path,
) -> anyhow::Result<()> {
    consensus.initialize(&bootstrap.peer_address).await?;
    let command = command(root, bootstrap)?;
    let entry = Entry {
        format: FORMAT,
        stamp: Stamp(0),
        actor: Actor::FirstNode,
        principal_rev: 0,
        policy_rev: 0,
        request: None,
        seed: Seed { salt: rand::random(), ..Seed::default() },
        command: Command::Bootstrap(command),
    };
    let proposal = ForwardedProposal { entry, caller: Vec::new() };
    let response = consensus.propose(proposal, Instant::now() + TIMEOUT).await?;
    match response.outcome {
        Ok(_) => info!("bootstrapped the cluster"),
        Err(Refusal::AlreadyExists(_)) => info!("the cluster was already bootstrapped"),
        Err(refusal) => bail!("cannot bootstrap the cluster: {refusal}"),
    }
    files::wipe(&path(data_dir)).context("cannot wipe bootstrap.json")
}

fn command(root: &dyn KeyProvider, from: Bootstrap) -> anyhow::Result<BootstrapCluster> {
    let region = |r: BootstrapRegion| {
        let name = Name::parse(&r.name).with_context(|| format!("region {:?}", r.name))?;
        anyhow::Ok(Region { name, display_name: r.display_name })
    };
    let version = reeve_consensus::release::known().max;
    let mut keys = from.issuing_key_pem.split_inclusive("-----END PRIVATE KEY-----\n");
    let issuing_key = root.seal(ISSUING_KEY, keys.next().unwrap_or_default().as_bytes())?;
    let root_ca_key = keys.next().map(|key| root.seal(ROOT_CA_KEY, key.as_bytes())).transpose()?;
    Ok(BootstrapCluster {
        cluster: Name::parse(&from.cluster).context("cluster")?,
        cluster_id: from.cluster_id,
        root_ca_pem: from.root_ca_pem,
        issuing_chain_pem: from.issuing_chain_pem,
        issuing_key,
        root_ca_key,
        audit_key: seal_new_key(root, FLEET_AUDIT_KEY)?,
        regions: from.regions.into_iter().map(region).collect::<anyhow::Result<_>>()?,
        admin: from.admin,
        node: NodeId(from.node_id),
        api_address: from.api_address,
        peer_address: from.peer_address,
        version,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(sum: &str) -> String {
        format!(
            "{{\n  \"cluster\": \"hospital\",\n  \"cluster_id\": \"c1\",\n  \"root_ca_pem\": \"R\\nR\",\n  \
             \"issuing_chain_pem\": \"C\",\n  \"issuing_key_pem\": \"K\",\n  \"admin\": \"spiffe://hospital/person/ann\",\n  \
             \"regions\": [\n    {{\n      \"name\": \"vn\",\n      \"display_name\": \"VN\"\n    }}\n  ],\n  \
             \"node_id\": 1,\n  \"api_address\": \"10.0.0.1:7100\",\n  \"peer_address\": \"10.0.0.1:7101\"{sum}\n}}"
        )
    }

    #[test]
    fn a_flipped_bit_in_the_bootstrap_file_is_harmless_or_reported() {
        let folder = tempfile::tempdir().unwrap();
        let file = path(folder.path());
        std::fs::write(&file, text("")).unwrap();
        // Older releases wrote no checksum.
        let sum = read(folder.path()).unwrap().unwrap().sum();
        let whole = text(&format!(",\n  \"crc32c\": {sum}")).into_bytes();
        std::fs::write(&file, &whole).unwrap();
        assert_eq!(read(folder.path()).unwrap().unwrap().crc32c, Some(sum));
        for (at, bit) in (0..whole.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut odd = whole.clone();
            odd[at] ^= 1 << bit;
            std::fs::write(&file, odd).unwrap();
            match read(folder.path()) {
                Ok(read) => {
                    assert_eq!(read.unwrap().sum(), sum, "byte {at} bit {bit}: the damage was accepted")
                }
                Err(error) => {
                    assert!(format!("{error:#}").contains("bootstrap.json"), "byte {at} bit {bit}: {error:#}")
                }
            }
        }
    }
}
