//! Renews a node's own certificate without a restart: at half of its lifetime, when the CA changes, or on SIGHUP.
//!
//! The node calls its own API, so that the renewal is authorized and audited like any other.

use std::path::Path;
use std::time::{Duration, SystemTime};

use reeve_pki::{Credentials, ExpectedNode, KeyRequest, Tuning, bundle, channel, connector};
use reeve_proto::backoff::Backoff;
use reeve_proto::v1::ca_service_client::CaServiceClient;
use reeve_proto::v1::cluster_service_client::ClusterServiceClient;
use reeve_proto::v1::{CheckCertificateRequest, RenewNodeRequest};
use reeve_storage::files;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::config::Identity;
use crate::node::loops;

/// The lifetime of a certificate from `renew-certificate`. A node that starts with such a certificate renews it at
/// once.
pub const RECOVERY_TTL: Duration = Duration::from_secs(86_400);
/// The pause between attempts doubles from `RETRY_MIN` to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(15);

/// Renews the certificate whenever it is due, for as long as the node runs.
pub async fn run(
    credentials: Credentials,
    identity: Identity,
    node: u64,
    api: String,
    check_interval: Duration,
    stop: CancellationToken,
) {
    let mut hangup = match signal(SignalKind::hangup()) {
        Ok(hangup) => hangup,
        Err(error) => {
            return warn!(%error, "certificates will not be renewed: cannot install the signal handler");
        }
    };
    let mut is_requested = credentials.not_after() <= credentials.issued() + RECOVERY_TTL;
    let mut backoff = Backoff::between(RETRY_MIN, RETRY_MAX);
    loop {
        loops::begin_round();
        let pause = until_half_life(&credentials, SystemTime::now());
        if !is_requested && pause > Duration::ZERO {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = hangup.recv() => is_requested = true,
                outdated = check_after(pause.min(check_interval), &credentials, node, &api) => is_requested = outdated,
            }
            continue;
        }
        match renew(&credentials, &identity, node, &api).await {
            Ok(()) => {
                is_requested = false;
                backoff.reset();
                info!("this node's certificate was renewed");
                stop.run_until_cancelled(check_after(Duration::ZERO, &credentials, node, &api)).await;
            }
            Err(error) => {
                warn!(error = format!("{error:#}"), "this node's certificate could not be renewed yet");
                tokio::select! {
                    () = stop.cancelled() => return,
                    () = tokio::time::sleep(backoff.next_pause()) => {}
                }
            }
        }
    }
}

/// Refuses an expired certificate, which no peer or client would accept.
pub fn check_not_expired(credentials: &Credentials) -> anyhow::Result<()> {
    let Ok(ago) = SystemTime::now().duration_since(credentials.not_after()) else {
        return Ok(());
    };
    anyhow::bail!(
        "identity.cert: this node's certificate expired {} hours ago; if this machine's clock is right, run \
         `reeve-registry --config FILE renew-certificate` while the node is stopped",
        ago.as_secs() / 3_600
    )
}

fn until_half_life(credentials: &Credentials, now: SystemTime) -> Duration {
    let (begin, end) = (credentials.not_before(), credentials.not_after());
    let half = begin + end.duration_since(begin).unwrap_or_default() / 2;
    // A certificate's `not_before` is backdated. For a certificate that lasts only hours, `half` can therefore be
    // earlier than the time of issue. To avoid renewing at once, wait at least a third of the time between issue and
    // expiry.
    let earliest = credentials.issued() + end.duration_since(credentials.issued()).unwrap_or_default() / 3;
    half.max(earliest).duration_since(now).unwrap_or_default()
}

/// Waits for `pause`, then calls `CheckCertificate`. Returns true if the CA has changed and this node must renew its
/// certificate.
///
/// If no renewal is needed, the call also confirms to the registry that this node uses the current CA. A CA rotation
/// waits for this confirmation.
async fn check_after(pause: Duration, credentials: &Credentials, node: u64, api: &str) -> bool {
    tokio::time::sleep(pause).await;
    let check = async {
        let dial = connector(credentials, ExpectedNode::Node(node))?;
        let mut client = CaServiceClient::new(channel(api, dial, &Tuning::default())?);
        let request = CheckCertificateRequest {
            certificate_chain_pem: credentials.chain_pem(),
            trusted_roots_pem: credentials.roots_pem(),
        };
        let response = tokio::time::timeout(TIMEOUT, client.check_certificate(request)).await??;
        anyhow::Ok(response.into_inner().renew)
    };
    check.await.unwrap_or_else(|error| {
        debug!(error = format!("{error:#}"), "this node's certificate was not checked");
        false
    })
}

async fn renew(credentials: &Credentials, identity: &Identity, node: u64, api: &str) -> anyhow::Result<()> {
    check_not_expired(credentials)?;
    let request = KeyRequest::generate()?;
    let dial = connector(credentials, ExpectedNode::Node(node))?;
    let mut client = ClusterServiceClient::new(channel(api, dial, &Tuning::default())?);
    let order = RenewNodeRequest { csr_pem: request.csr_pem.clone() };
    let answer = tokio::time::timeout(TIMEOUT, client.renew_node(order)).await??;
    let chain = answer.into_inner().certificate_chain_pem;
    let trusted = std::fs::read_to_string(&identity.ca)?;
    let roots = bundle::updated(&trusted, &chain);
    let renewed = Credentials::from_pem(&chain, &request.key_pem, &roots)?;
    // Save the new root certificates before using them. Once they are in use, the next `check_after` call reports
    // that this node trusts them, and a CA rotation relies on that report. The node must not report roots that it
    // could not save.
    if roots != trusted {
        files::write(&identity.ca, roots.as_bytes())?;
    }
    credentials.replace_with(&renewed)?;
    swap(identity, &chain, &request.key_pem)?;
    Ok(())
}

/// Replaces the certificate chain and its key. Both are written to draft files before either file is renamed, so that
/// `finish` can complete a swap that a crash interrupted.
pub fn swap(identity: &Identity, chain: &str, key: &str) -> std::io::Result<()> {
    files::write(&draft(&identity.cert), chain.as_bytes())?;
    files::write(&draft(&identity.key), key.as_bytes())?;
    files::rename(&draft(&identity.key), &identity.key)?;
    files::rename(&draft(&identity.cert), &identity.cert)
}

/// Completes or discards a swap that a crash interrupted.
pub fn finish(identity: &Identity) -> std::io::Result<()> {
    let (cert, key) = (draft(&identity.cert), draft(&identity.key));
    if !cert.exists() {
        return Ok(());
    }
    // If the draft chain matches the installed key, the crash came after the key was renamed. Rename the chain too.
    let fits = Credentials::from_files(&cert, &identity.key, &identity.ca).is_ok();
    if fits {
        return files::rename(&cert, &identity.cert);
    }
    for left_over in [cert, key] {
        if left_over.exists() {
            std::fs::remove_file(left_over)?;
        }
    }
    Ok(())
}

fn draft(path: &Path) -> std::path::PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".next");
    name.into()
}
