//! Joins a new node to the cluster. The node sends a join token to any existing node, and receives its first
//! certificate. The token also pins the CA that must have issued the existing node's TLS certificate.
//!
//! A node that rejoins under a new id authenticates with its old certificate instead.
//!
//! The key and the signing request are saved before the request is sent, so that the same request can be repeated if
//! the response is lost.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};
use reeve_pki::{
    Connector, Credentials, ExpectedNode, JoinToken, KeyRequest, Tuning, ca, channel, connector, pinned,
};
use reeve_proto::v1::cluster_service_client::ClusterServiceClient;
use reeve_proto::v1::read_level::Level;
use reeve_proto::v1::{GetClusterRequest, JoinNodeRequest, ReadLevel};
use reeve_storage::files;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateSigningRequestDer, PrivatePkcs8KeyDer};
use tonic::transport::Channel;
use tonic::{Response, Status};
use zeroize::Zeroizing;

use crate::config::Config;
use reeve_consensus::Consensus;
use reeve_consensus::release;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The files of the key and the signing request. They stay in the data folder until the join completes.
pub const REQUEST: [&str; 2] = ["join.key", "join.csr"];

/// The result of a join.
pub struct JoinOutcome {
    pub id: u64,
    /// The ids of the cluster's members at the time of the join.
    pub members: Vec<u64>,
}

/// Checks the join token's format and the seed settings, without contacting another node.
pub fn check(config: &Config, token_file: &Path) -> anyhow::Result<()> {
    read_token(config, token_file).map(drop)
}

fn read_token(config: &Config, token_file: &Path) -> anyhow::Result<JoinToken> {
    let text = std::fs::read_to_string(token_file)
        .with_context(|| format!("cannot read the join token in {}", token_file.display()))?;
    let token = JoinToken::parse(Zeroizing::new(text).trim())
        .context("the join token is malformed; copy all of it")?;
    check_seeds(config)?;
    Ok(token)
}

/// Checks that at least one seed is configured.
pub fn check_seeds(config: &Config) -> anyhow::Result<()> {
    if config.seeds.api.is_empty() {
        bail!(
            "seeds.api: must name at least one existing node as host:port; set it in the configuration, or \
             with --set 'seeds.api=[\"HOST:PORT\"]'"
        );
    }
    Ok(())
}

/// Checks that the other nodes have a quorum, and still accept this node's old certificate.
pub async fn check_quorum(config: &Config, former: &Credentials) -> anyhow::Result<()> {
    let request = GetClusterRequest {
        read: Some(ReadLevel { level: Some(Level::Linearizable(Default::default())) }),
        ..Default::default()
    };
    let dial = connector(former, ExpectedNode::AnyNode)?;
    ask(config, &dial, async |mut seed| seed.get_cluster(request).await).await?;
    Ok(())
}

/// Joins the cluster, and returns this node's new id.
pub async fn join(config: &Config, token_file: &Path) -> anyhow::Result<JoinOutcome> {
    join_if(config, token_file, None, |_| Ok(())).await
}

/// Like `join`, but `accept` may reject the new id before anything from the response is saved.
///
/// If `former` is given, the node authenticates with that old certificate, and the cluster removes the node's old id.
/// In that case `token_file` holds a token that the node generated itself.
pub async fn join_if(
    config: &Config,
    token_file: &Path,
    former: Option<&Credentials>,
    accept: impl FnOnce(u64) -> anyhow::Result<()>,
) -> anyhow::Result<JoinOutcome> {
    if let Some(id) = known_id(&config.data_dir)? {
        bail!("this node has already joined, as node {id}");
    }
    let token = read_token(config, token_file)?;
    let request = request(&config.data_dir)?;
    let order = JoinNodeRequest {
        token_id: token.id().to_owned(),
        token_secret: token.secret_text().to_string(),
        csr_pem: request.csr_pem.clone(),
        api_address: config.api_address(),
        peer_address: config.peer_address(),
        version_min: release::known().min,
        version_max: release::known().max,
    };
    let dial = match former {
        Some(former) => connector(former, ExpectedNode::AnyNode)?,
        None => pinned(token.pin())?,
    };
    let answer = ask(config, &dial, async |mut seed| seed.join_node(order.clone()).await).await?;
    if answer.cluster != config.cluster {
        bail!(
            "cluster: the token is for cluster {}, but the configuration says {}",
            answer.cluster,
            config.cluster
        );
    }
    let root = reeve_pki::bundle::of_chain(&answer.certificate_chain_pem);
    let credentials = Credentials::from_pem(&answer.certificate_chain_pem, &request.key_pem, &root)
        .context("the certificate that the registry returned is not valid for this node")?;
    if !reeve_pki::bundle::has_pin(&root, &token.pin()) {
        bail!("the certificate was not issued by the CA that the token pins");
    }
    accept(answer.node_id)?;
    Consensus::make_folder(&config.data_dir, &config.cluster, answer.node_id)?;
    if !answer.key_ring_json.is_empty() {
        let path = config.data_dir.join(crate::keys::saved::ACTIVE);
        files::write(&path, answer.key_ring_json.as_bytes())?;
    }
    files::write(&config.identity.ca, root.as_bytes())?;
    files::write(&config.identity.key, request.key_pem.as_bytes())?;
    files::write(&config.identity.cert, answer.certificate_chain_pem.as_bytes())?;
    files::write(&id_path(&config.data_dir), answer.node_id.to_string().as_bytes())?;
    wipe_request(&config.data_dir)?;
    let spiffe = credentials.spiffe();
    tracing::info!(identity = %spiffe, "joined the cluster");
    // Skip removed nodes. The response lists a removed node, without an address, until it has left the Raft group.
    let listed = answer.nodes.iter().filter(|node| !node.api_address.is_empty());
    Ok(JoinOutcome { id: answer.node_id, members: listed.map(|node| node.id).collect() })
}

/// Wipes the key and the signing request, if they exist, so that they are never sent again.
pub fn wipe_request(data_dir: &Path) -> anyhow::Result<()> {
    for left_over in request_paths(data_dir) {
        if left_over.exists() {
            files::wipe(&left_over)?;
        }
    }
    Ok(())
}

/// The id that this node got when it joined.
pub fn known_id(data_dir: &Path) -> anyhow::Result<Option<u64>> {
    let path = id_path(data_dir);
    if !path.exists() {
        return Ok(None);
    }
    let bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let text = String::from_utf8_lossy(&bytes);
    text.trim()
        .parse()
        .map(Some)
        .with_context(|| format!("{} must hold a node id, but holds {text:?}", path.display()))
}

pub(crate) fn id_path(data_dir: &Path) -> PathBuf {
    data_dir.join("node_id")
}

fn request_paths(data_dir: &Path) -> [PathBuf; 2] {
    REQUEST.map(|name| data_dir.join(name))
}

fn request(data_dir: &Path) -> anyhow::Result<KeyRequest> {
    let [key, csr] = request_paths(data_dir);
    if key.exists() && csr.exists() {
        return shown(&key, &csr);
    }
    let made = KeyRequest::generate()?;
    files::write(&key, made.key_pem.as_bytes())?;
    files::write(&csr, made.csr_pem.as_bytes())?;
    Ok(made)
}

/// Loads an earlier attempt's key and signing request, and checks that they match. With a mismatched pair, the join
/// would use up a token and a node id for a certificate that does not work with the key.
fn shown(key: &Path, csr: &Path) -> anyhow::Result<KeyRequest> {
    let damaged = |path: &Path| {
        format!("{} is damaged; remove it, and run the same command again with another token", path.display())
    };
    let csr_pem = std::fs::read_to_string(csr).with_context(|| damaged(csr))?;
    ca::check_request(&csr_pem).with_context(|| damaged(csr))?;
    let key_pem = std::fs::read_to_string(key).map(Zeroizing::new);
    let key_pem = key_pem.with_context(|| damaged(key))?;
    if !is_of(&csr_pem, &key_pem).with_context(|| damaged(key))? {
        bail!("{}: {} belongs to another key", damaged(key), csr.display());
    }
    Ok(KeyRequest { key_pem, csr_pem })
}

/// Whether a signing request contains the public key that belongs to this private key.
fn is_of(csr_pem: &str, key_pem: &str) -> anyhow::Result<bool> {
    let request = CertificateSigningRequestDer::from_pem_slice(csr_pem.as_bytes())?;
    let key = PrivatePkcs8KeyDer::from_pem_slice(key_pem.as_bytes())?;
    let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, key.secret_pkcs8_der())?;
    let public: &[u8] = key.public_key().as_ref();
    Ok(request.windows(public.len()).any(|part| part == public))
}

/// Calls the seeds in order, until one responds. Moves on to the next seed only after a timeout or `Unavailable`.
async fn ask<T>(
    config: &Config,
    dial: &Connector,
    call: impl AsyncFn(ClusterServiceClient<Channel>) -> Result<Response<T>, Status>,
) -> anyhow::Result<T> {
    let mut last = None;
    for seed in &config.seeds.api {
        let client = ClusterServiceClient::new(channel(seed, dial.clone(), &Tuning::default())?);
        match tokio::time::timeout(TIMEOUT, call(client)).await {
            Ok(Ok(answer)) => return Ok(answer.into_inner()),
            Ok(Err(status)) if status.code() == tonic::Code::Unavailable => {
                last = Some(format!("{seed}: {}", status.message()));
            }
            Ok(Err(status)) => bail!("{}", status.message()),
            Err(_) => last = Some(format!("{seed}: no answer within {} s", TIMEOUT.as_secs())),
        }
    }
    bail!("no seed answered; {}", last.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use reeve_pki::{Issuer, SpiffeId, Usage};

    use super::*;

    #[test]
    fn a_flipped_bit_in_the_saved_key_or_request_is_harmless_or_reported() {
        let now = SystemTime::now();
        let root = ca::root("hospital", now).unwrap();
        let issuing = ca::issuing(&root, "hospital", now).unwrap();
        let issuer = Issuer::new(&issuing.cert_pem, &issuing.key_pem, &root.cert_pem).unwrap();
        let id = SpiffeId::parse("spiffe://hospital/node/4").unwrap();
        // Whether the certificate issued for the request works with the key.
        let is_good = |key_request: &KeyRequest| {
            let issued = issuer.issue(&key_request.csr_pem, &id, &Usage::Client, ca::NODE_TTL, now);
            Credentials::from_pem(&issued.unwrap().chain_pem, &key_request.key_pem, &root.cert_pem).is_ok()
        };
        let folder = tempfile::tempdir().unwrap();
        let made = request(folder.path()).unwrap();
        assert!(is_good(&made));
        assert_eq!(request(folder.path()).unwrap().csr_pem, made.csr_pem);
        for (file, name) in request_paths(folder.path()).iter().zip(REQUEST) {
            let whole = std::fs::read(file).unwrap();
            for (at, bit) in (0..whole.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
                let mut odd = whole.clone();
                odd[at] ^= 1 << bit;
                std::fs::write(file, odd).unwrap();
                match request(folder.path()) {
                    Ok(key_request) => {
                        assert!(is_good(&key_request), "{name} byte {at} bit {bit}: the damage was accepted")
                    }
                    Err(error) => {
                        assert!(format!("{error:#}").contains(name), "{name} byte {at} bit {bit}: {error:#}")
                    }
                }
            }
            std::fs::write(file, whole).unwrap();
        }
    }

    #[test]
    fn a_saved_request_for_another_key_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        request(folder.path()).unwrap();
        let [key, csr] = request_paths(folder.path());
        std::fs::write(&key, KeyRequest::generate().unwrap().key_pem.as_bytes()).unwrap();
        let refused = format!("{:#}", request(folder.path()).unwrap_err());
        assert!(refused.contains("join.key is damaged") && refused.contains("another token"), "{refused}");
        // Follow the advice in the error.
        std::fs::remove_file(key).unwrap();
        let before = std::fs::read_to_string(&csr).unwrap();
        assert_ne!(request(folder.path()).unwrap().csr_pem, before);
    }
}
