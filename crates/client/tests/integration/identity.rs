//! Tests that a service's certificate is renewed in memory and on disk. Processes that share the identity files also
//! share one renewal.

use std::{
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, SystemTime},
};

use prost::Message;
use reeve_client::{Credentials, Fleet, IdentityFiles, KeyRequest, v1};
use reeve_pki::Usage;
use tonic::Status;

use crate::support::*;

/// The lifetime of the first certificate. It is so short that the certificate is due for renewal at once.
const MOMENTS: Duration = Duration::from_secs(8);
const TIMEOUT: Duration = Duration::from_secs(30);

/// A fake registry that serves `RenewCertificate` and `WhoAmI`, and counts renewals.
struct Registry {
    cluster: Arc<Cluster>,
    renewals: Arc<AtomicUsize>,
}

impl Registry {
    fn new() -> Registry {
        Registry { cluster: Arc::new(Cluster::new()), renewals: Arc::default() }
    }

    async fn node(&self, number: u64) -> Node {
        let (cluster, renewals) = (self.cluster.clone(), self.renewals.clone());
        let handler: Handler = Arc::new(move |path, message| {
            let answer = match path.rsplit('/').next() {
                Some("RenewCertificate") => {
                    renewals.fetch_add(1, Ordering::SeqCst);
                    let order = v1::RenewCertificateRequest::decode(message).unwrap();
                    let chain = cluster.issue(&order.csr_pem, "svc/ehr", &Usage::Client);
                    Ok(frame(&v1::RenewCertificateResponse { certificate_chain_pem: chain }))
                }
                Some("WhoAmI") => Ok(frame(&v1::WhoAmIResponse::default())),
                _ => Err(Status::unimplemented("not here")),
            };
            Box::pin(async move { answer.map(one) })
        });
        self.cluster.node(number, handler).await
    }

    /// A short-lived certificate chain and its key.
    fn first(&self) -> (String, String) {
        let own = KeyRequest::generate().unwrap();
        let chain = self.cluster.issue_for(MOMENTS, &own.csr_pem, "svc/ehr", &Usage::Client);
        (chain, own.key_pem.to_string())
    }

    fn enroll(&self, folder: &Path) -> IdentityFiles {
        let (chain, key) = self.first();
        fs::write(folder.join("client.crt"), chain).unwrap();
        fs::write(folder.join("client.key"), key).unwrap();
        fs::write(folder.join("root.crt"), &self.cluster.root.cert_pem).unwrap();
        IdentityFiles::in_folder(folder)
    }
}

fn fleet(nodes: &[&Node], files: IdentityFiles) -> Fleet {
    let nodes = nodes.iter().map(|node| node.addr());
    Fleet::builder().nodes(nodes).identity(files).watch(false).build().unwrap()
}

/// Waits until a certificate has expired.
async fn end_of(certificate: &Credentials) {
    let left = certificate.not_after().duration_since(SystemTime::now());
    // Wait one more second, because certificate times are compared in whole seconds.
    tokio::time::sleep(left.unwrap_or_default() + Duration::from_secs(1)).await;
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let waited = tokio::time::timeout(TIMEOUT, async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    waited.await.unwrap_or_else(|_| panic!("timed out waiting for {what}"));
}

#[tokio::test]
async fn clients_with_shared_identity_files_renew_once_and_work_after_the_old_certificate_expires() {
    let registry = Registry::new();
    let folder = tempfile::tempdir().unwrap();
    let files = registry.enroll(folder.path());
    let first = files.credentials().unwrap();
    let (one, other) = (registry.node(1).await, registry.node(2).await);
    let fleets = [fleet(&[&one, &other], files.clone()), fleet(&[&one, &other], files.clone())];
    until("the next certificate", || files.credentials().unwrap().serial() != first.serial()).await;
    end_of(&first).await;
    // Stop the first node, so that its clients must reconnect. An open connection would keep working with the expired
    // certificate, but a new connection needs the renewed certificate.
    drop(one);
    for fleet in &fleets {
        fleet.api().access().who_am_i(v1::WhoAmIRequest {}).await.unwrap();
    }
    assert_eq!(registry.renewals.load(Ordering::SeqCst), 1, "the two clients must share one renewal");
    let kept = files.credentials().unwrap();
    assert!(kept.not_after() > first.not_after() && kept.spiffe() == first.spiffe());
    let left: Vec<_> = fs::read_dir(folder.path()).unwrap().map(|file| file.unwrap().file_name()).collect();
    assert!(left.iter().all(|name| !name.to_string_lossy().ends_with(".next")), "{left:?}");
}

#[tokio::test]
async fn certificate_is_renewed_in_memory_if_the_files_are_not_writable() {
    let registry = Registry::new();
    let folder = tempfile::tempdir().unwrap();
    let files = registry.enroll(folder.path());
    let first = files.credentials().unwrap();
    // Make writing fail by creating directories at the paths of the staged key and the lock file.
    fs::create_dir(folder.path().join("client.key.next")).unwrap();
    fs::create_dir(folder.path().join("client.crt.lock")).unwrap();
    let (one, other) = (registry.node(1).await, registry.node(2).await);
    let on_disk = fleet(&[&one, &other], files.clone());
    let (chain, key) = registry.first();
    let held = Credentials::from_pem(&chain, &key, &registry.cluster.root.cert_pem).unwrap();
    let nodes = [&one, &other].map(Node::addr);
    let in_memory = Fleet::builder().nodes(nodes).credentials(held.clone()).watch(false).build().unwrap();
    let before = held.serial();
    until("both certificates to be renewed", || {
        held.serial() != before && registry.renewals.load(Ordering::SeqCst) >= 2
    })
    .await;
    end_of(&first).await;
    drop(one);
    for fleet in [&on_disk, &in_memory] {
        fleet.api().access().who_am_i(v1::WhoAmIRequest {}).await.unwrap();
    }
    assert_eq!(files.credentials().unwrap().serial(), first.serial(), "the files must be unchanged");
    assert_eq!(registry.renewals.load(Ordering::SeqCst), 2, "each client must renew exactly once");
}

#[test]
fn interrupted_renewal_is_completed_and_a_mismatched_key_is_rejected() {
    let registry = Registry::new();
    let folder = tempfile::tempdir().unwrap();
    let files = registry.enroll(folder.path());
    let ((chain, key), (_, foreign)) = (registry.first(), registry.first());
    // Simulate an interrupted renewal: the new chain is already in place, but the staged key is not renamed yet.
    fs::write(folder.path().join("client.crt"), &chain).unwrap();
    fs::write(folder.path().join("client.key.next"), &foreign).unwrap();
    assert!(files.credentials().is_err(), "the staged key belongs to another certificate");
    assert!(folder.path().join("client.key.next").exists(), "the staged key must be left in place");
    fs::write(folder.path().join("client.key.next"), &key).unwrap();
    files.credentials().unwrap();
    assert_eq!(fs::read_to_string(folder.path().join("client.key")).unwrap(), key);
    assert!(!folder.path().join("client.key.next").exists());
}

#[tokio::test]
async fn certificate_of_a_person_is_not_renewed() {
    let registry = Registry::new();
    let node = registry.node(1).await;
    let own = KeyRequest::generate().unwrap();
    let chain = registry.cluster.issue_for(MOMENTS, &own.csr_pem, "person/ann", &Usage::Client);
    let ann = Credentials::from_pem(&chain, &own.key_pem, &registry.cluster.root.cert_pem).unwrap();
    let fleet = Fleet::builder().nodes([node.addr()]).credentials(ann.clone()).watch(false).build().unwrap();
    end_of(&ann).await;
    assert_eq!(registry.renewals.load(Ordering::SeqCst), 0);
    drop(fleet);
}
