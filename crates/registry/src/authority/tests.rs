use std::time::SystemTime;

use reeve_domain::access::principal;
use reeve_domain::access::role::{Role, Scope};
use reeve_domain::{Stamp, State};
use reeve_pki::{Certificate, Credentials, KeyRequest, SpiffeId, Usage, ca};

use super::sign::{SigningRequest, first_block, issue};
use super::{ISSUING_KEY, IssueError, renew};
use crate::config::Identity;
use crate::keys::{KeyProvider, RootKey};

struct TestCluster {
    root: RootKey,
    state: State,
}

fn founded() -> TestCluster {
    let now = SystemTime::now();
    let root = RootKey::new(&[9; 32]);
    let authority = ca::root("hospital", now).unwrap();
    let issuing = ca::issuing(&authority, "hospital", now).unwrap();
    let mut state = State::default();
    state.cluster.name = "hospital".to_owned();
    state.cluster.issuing_key = Some(root.seal(ISSUING_KEY, issuing.key_pem.as_bytes()).unwrap());
    state.cluster.issuing_chain_pem = format!("{}{}", issuing.cert_pem, authority.cert_pem);
    state.cluster.root_ca_pem = authority.cert_pem;
    for (id, role) in [("node/1", Role::Node), ("agent/vn-1", Role::Agent), ("svc/ehr", Role::Service)] {
        principal::admit(&mut state, Stamp(1), &format!("spiffe://hospital/{id}"), role, Scope::Fleet);
    }
    TestCluster { root, state }
}

impl TestCluster {
    fn issue(&self, id: &str, usage: Usage) -> Result<(String, KeyRequest), IssueError> {
        let request = KeyRequest::generate().unwrap();
        let id = SpiffeId::parse(id).unwrap();
        let order = SigningRequest::new(&request.csr_pem, &id, usage);
        issue(&self.root, &self.state, &order, ca::default_ttl, SystemTime::now())
            .map(|chain| (chain, request))
    }
}

fn hosts() -> Vec<String> {
    vec!["127.0.0.1".to_owned()]
}

#[test]
fn the_root_key_signs_a_temporary_ca_if_the_issuing_ca_has_expired() {
    let mut cluster = founded();
    let then = SystemTime::now() - 2 * ca::ISSUING_TTL;
    let root = ca::root("hospital", then).unwrap();
    let issuing = ca::issuing(&root, "hospital", then).unwrap();
    cluster.state.cluster.issuing_key =
        Some(cluster.root.seal(ISSUING_KEY, issuing.key_pem.as_bytes()).unwrap());
    cluster.state.cluster.issuing_chain_pem = format!("{}{}", issuing.cert_pem, root.cert_pem);
    cluster.state.cluster.root_ca_pem.clone_from(&root.cert_pem);
    let node =
        |cluster: &TestCluster| cluster.issue("spiffe://hospital/node/1", Usage::Node { hosts: hosts() });
    assert!(node(&cluster).is_err() && super::ca::renewal_time(&cluster.state).is_none());

    cluster.state.ca.root_key = Some(cluster.root.seal(super::ROOT_CA_KEY, root.key_pem.as_bytes()).unwrap());
    let (chain, request) = node(&cluster).unwrap();
    let credentials = Credentials::from_pem(&chain, &request.key_pem, &root.cert_pem).unwrap();
    assert!(credentials.not_after() > SystemTime::now());
    assert!(super::ca::renewal_time(&cluster.state).is_some_and(|due| due < SystemTime::now()));
}

#[test]
fn a_principal_gets_only_the_usage_that_fits_its_kind() {
    let founded = founded();
    let (chain, request) = founded.issue("spiffe://hospital/node/1", Usage::Node { hosts: hosts() }).unwrap();
    let credentials =
        Credentials::from_pem(&chain, &request.key_pem, &founded.state.cluster.root_ca_pem).unwrap();
    assert_eq!(credentials.spiffe().to_string(), "spiffe://hospital/node/1");
    assert_eq!(chain.matches("BEGIN CERTIFICATE").count(), 3);
    assert!(founded.issue("spiffe://hospital/agent/vn-1", Usage::Postgres { hosts: hosts() }).is_ok());
    assert!(founded.issue("spiffe://hospital/svc/ehr", Usage::Client).is_ok());

    assert!(founded.issue("spiffe://hospital/svc/ehr", Usage::Node { hosts: hosts() }).is_err());
    assert!(founded.issue("spiffe://hospital/node/1", Usage::Client).is_err());
    assert!(founded.issue("spiffe://hospital/svc/ehr", Usage::Postgres { hosts: hosts() }).is_err());
    assert!(founded.issue("spiffe://hospital/svc/stranger", Usage::Client).is_err());
}

#[test]
fn a_revoked_principal_gets_no_certificate() {
    let mut founded = founded();
    principal::revoke(&mut founded.state, "spiffe://hospital/svc/ehr").unwrap();
    let refused = founded.issue("spiffe://hospital/svc/ehr", Usage::Client).err().unwrap();
    assert!(refused.to_string().contains("revoked"), "{refused}");
}

#[test]
fn the_issuing_key_decrypts_only_with_the_right_root_key() {
    let mut founded = founded();
    founded.root = RootKey::new(&[8; 32]);
    assert!(founded.issue("spiffe://hospital/svc/ehr", Usage::Client).is_err());
}

/// After a crash at any step, `finish` leaves a chain and a key that match.
#[test]
fn an_interrupted_swap_is_completed_or_discarded() {
    let founded = founded();
    let usage = || Usage::Node { hosts: hosts() };
    for crashed_after in 0..=4 {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let identity = Identity { cert: at("node.crt"), key: at("node.key"), ca: at("root.crt") };
        std::fs::write(&identity.ca, &founded.state.cluster.root_ca_pem).unwrap();
        let (old, old_key) = founded.issue("spiffe://hospital/node/1", usage()).unwrap();
        renew::swap(&identity, &old, &old_key.key_pem).unwrap();
        let (new, new_key) = founded.issue("spiffe://hospital/node/1", usage()).unwrap();

        if crashed_after >= 1 {
            std::fs::write(at("node.crt.next"), &new).unwrap();
        }
        if crashed_after >= 2 {
            std::fs::write(at("node.key.next"), new_key.key_pem.as_bytes()).unwrap();
        }
        if crashed_after >= 3 {
            std::fs::rename(at("node.key.next"), &identity.key).unwrap();
        }
        if crashed_after >= 4 {
            std::fs::rename(at("node.crt.next"), &identity.cert).unwrap();
        }
        renew::finish(&identity).unwrap();
        let credentials = Credentials::from_files(&identity.cert, &identity.key, &identity.ca);
        let expected = if crashed_after >= 3 { &new } else { &old };
        let serial = serial_of(expected);
        assert_eq!(credentials.unwrap().serial(), serial, "crash after {crashed_after}");
        assert!(!at("node.crt.next").exists() && !at("node.key.next").exists());
    }
}

fn serial_of(chain: &str) -> Vec<u8> {
    use rustls_pki_types::pem::PemObject;
    let der = rustls_pki_types::CertificateDer::from_pem_slice(first_block(chain).as_bytes()).unwrap();
    Certificate::read(&der).unwrap().serial
}
