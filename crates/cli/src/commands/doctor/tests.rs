//! Tests that each check of `reeve doctor` detects a broken setup. The tests use real certificates and ports, but no
//! fleet.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use futures::StreamExt;
use reeve_client::Credentials;
use reeve_pki::{
    Authority, ClientAuth, ConnectionLimits, Issuer, KeyRequest, SpiffeId, Usage, ca, incoming, server_config,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::context_file::{Context, Contexts};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);

/// A cluster's CAs, and a folder with a client certificate from those CAs.
struct TestCluster {
    name: &'static str,
    root: Authority,
    issuing: Authority,
    dir: tempfile::TempDir,
}

impl TestCluster {
    fn founded(name: &'static str) -> TestCluster {
        // Backdate the CAs, so that they can issue a certificate that expired yesterday.
        let then = SystemTime::now() - 30 * DAY;
        let root = ca::root(name, then).unwrap();
        let issuing = ca::issuing(&root, name, then).unwrap();
        let hospital = TestCluster { name, root, issuing, dir: tempfile::tempdir().unwrap() };
        hospital.give("person/ann", 30 * DAY, SystemTime::now());
        hospital
    }

    fn leaf(&self, who: &str, usage: &Usage, ttl: Duration, at: SystemTime) -> (String, String) {
        let issuer = Issuer::new(&self.issuing.cert_pem, &self.issuing.key_pem, &self.root.cert_pem).unwrap();
        let who = match who.contains("://") {
            true => SpiffeId::parse(who).unwrap(),
            false => SpiffeId::parse(&format!("spiffe://{}/{who}", self.name)).unwrap(),
        };
        let request = KeyRequest::generate().unwrap();
        let issued = issuer.issue(&request.csr_pem, &who, usage, ttl, at).unwrap();
        (issued.chain_pem, request.key_pem.to_string())
    }

    fn give(&self, who: &str, ttl: Duration, at: SystemTime) {
        let (chain, key) = self.leaf(who, &Usage::Client, ttl, at);
        let context = self.context();
        crate::files::write_secret(&context.cert, chain).unwrap();
        crate::files::write_secret(&context.key, key).unwrap();
        crate::files::write_secret(&context.ca, &self.root.cert_pem).unwrap();
    }

    fn context(&self) -> Context {
        let file = |name| self.dir.path().join(name);
        Context {
            nodes: vec!["n1:7400".into()],
            ca: file("root.crt"),
            cert: file("client.crt"),
            key: file("client.key"),
        }
    }

    fn run_checks(&self) -> Vec<Check> {
        identity::diagnose(&self.context(), SystemTime::now()).0
    }

    fn credentials(&self) -> Credentials {
        identity::diagnose(&self.context(), SystemTime::now()).1.unwrap()
    }

    /// Starts a listener that completes TLS handshakes as a node, but serves no API.
    async fn node(&self, who: &str, usage: &Usage, ttl: Duration, at: SystemTime) -> SocketAddr {
        let (chain, key) = self.leaf(who, usage, ttl, at);
        let credentials = Credentials::from_pem(&chain, &key, &self.root.cert_pem).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let config = server_config(&credentials, ClientAuth::Required).unwrap();
        let mut inside = Box::pin(incoming(listener, config, &credentials, ConnectionLimits::default()));
        tokio::spawn(async move { while inside.next().await.is_some() {} });
        address
    }
}

fn node_usage() -> Usage {
    Usage::Node { hosts: vec!["127.0.0.1".into()] }
}

fn of<'a>(checks: &'a [Check], kind: &str) -> &'a Check {
    let found = checks.iter().find(|check| check.kind == kind);
    found.unwrap_or_else(|| panic!("there is no check {kind}: {checks:#?}"))
}

/// Asserts that only this check has a problem, and that all others passed or were skipped.
fn only(checks: &[Check], kind: &str, level: Level, message: &str) {
    let found = of(checks, kind);
    assert_eq!(found.result, level, "{found:?}");
    assert!(found.message.contains(message), "{found:?}");
    assert!(!found.fix.is_empty(), "{found:?} does not say what to do");
    for other in checks.iter().filter(|other| other.kind != kind) {
        assert!(matches!(other.result, Level::Ok | Level::Skipped), "{other:?} in addition to {kind}");
    }
}

fn all_well(checks: &[Check]) {
    assert!(checks.iter().all(|check| check.result == Level::Ok), "{checks:#?}");
}

#[test]
fn a_valid_identity_passes_and_its_key_is_never_printed() {
    let hospital = TestCluster::founded("hospital");
    let checks = hospital.run_checks();
    all_well(&checks);
    assert_eq!(of(&checks, "identity_matches").message, "you are spiffe://hospital/person/ann");
    assert_eq!(of(&checks, "certificate_lives").message, "29 days left");
    let key = fs::read_to_string(hospital.context().key).unwrap();
    let message = DoctorReport::of(checks).json();
    for line in key.lines() {
        assert!(!message.contains(line), "{line}");
    }
}

#[test]
fn an_expired_expiring_or_not_yet_valid_certificate_is_reported() {
    let hospital = TestCluster::founded("hospital");
    let now = SystemTime::now();
    let aged = |ttl: Duration, at: SystemTime| {
        hospital.give("person/ann", ttl, at);
        hospital.run_checks()
    };
    only(&aged(DAY, now - 2 * DAY), "certificate_lives", Level::Failure, "it expired 24 h ago");
    let context = hospital.context();
    assert!(identity::diagnose(&context, now).1.is_none(), "an expired certificate is not used");
    only(&aged(30 * DAY, now - 25 * DAY), "certificate_lives", Level::Warning, "4 days left");
    only(&aged(8 * HOUR, now - 5 * HOUR), "certificate_lives", Level::Warning, "left");
    all_well(&aged(8 * HOUR, now - 3 * HOUR));
    only(&aged(DAY, now + 5 * HOUR), "certificate_lives", Level::Failure, "not valid yet");
    // The root certificate is checked too, with a longer warning period. This check runs 60 days before it expires.
    let root = identity::diagnose(&context, now + (3_650 - 30 - 60) * DAY).0;
    assert_eq!(of(&root, "root_lives").result, Level::Warning);
    let root = identity::diagnose(&context, now + 3_650 * DAY).0;
    assert_eq!(of(&root, "root_lives").result, Level::Failure);
}

#[test]
fn a_key_that_others_can_read_is_reported() {
    let hospital = TestCluster::founded("hospital");
    for mode in [0o640, 0o604, 0o620] {
        fs::set_permissions(hospital.context().key, fs::Permissions::from_mode(mode)).unwrap();
        only(&hospital.run_checks(), "key_mode", Level::Failure, &format!("{mode:04o}"));
    }
    fs::set_permissions(hospital.context().key, fs::Permissions::from_mode(0o400)).unwrap();
    all_well(&hospital.run_checks());
}

#[test]
fn missing_or_invalid_files_are_reported() {
    let hospital = TestCluster::founded("hospital");
    let context = hospital.context();
    for (path, kind) in [(&context.ca, "root"), (&context.cert, "certificate"), (&context.key, "key")] {
        let whole = fs::read(path).unwrap();
        fs::remove_file(path).unwrap();
        only(&hospital.run_checks(), kind, Level::Failure, "No such file");
        crate::files::write_secret(path, "not PEM").unwrap();
        only(&hospital.run_checks(), kind, Level::Failure, "(PEM)");
        assert_eq!(of(&hospital.run_checks(), "identity_matches").result, Level::Skipped);
        crate::files::write_secret(path, whole).unwrap();
    }
    all_well(&hospital.run_checks());
}

#[test]
fn a_mismatched_key_or_root_is_reported_with_a_specific_fix() {
    let (hospital, other) = (TestCluster::founded("hospital"), TestCluster::founded("hospital"));
    let context = hospital.context();
    let key = fs::read(&context.key).unwrap();
    fs::copy(other.context().key, &context.key).unwrap();
    let checks = hospital.run_checks();
    only(&checks, "identity_matches", Level::Failure, "do not match");
    assert!(of(&checks, "identity_matches").fix.starts_with("the key belongs to another"));
    fs::write(&context.key, key).unwrap();
    fs::copy(other.context().ca, &context.ca).unwrap();
    let checks = hospital.run_checks();
    only(&checks, "identity_matches", Level::Failure, "was not issued by one of the given root CAs");
    assert!(of(&checks, "identity_matches").fix.starts_with("the root certificate belongs to another"));
}

fn configured(dir: &Path, text: &str, mode: u32) -> std::path::PathBuf {
    let path = dir.join("config.toml");
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
    path
}

#[test]
fn each_problem_with_the_context_file_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let hospital = TestCluster::founded("hospital");
    let contexts = Contexts {
        current: Some("hospital".into()),
        contexts: [("hospital".to_owned(), hospital.context())].into(),
    };
    let good = toml::to_string(&contexts).unwrap();
    let diagnose = |text: &str, mode: u32, named: Option<&str>| {
        config::of_file(&configured(dir.path(), text, mode), named)
    };
    let (checks, has_context) = diagnose(&good, 0o600, None);
    all_well(&checks);
    assert!(has_context);
    let bad = |text: &str, mode: u32, named: Option<&str>, kind: &str, level: Level, message: &str| {
        let (checks, has_context) = diagnose(text, mode, named);
        only(&checks, kind, level, message);
        assert_eq!(has_context, kind == "context_mode");
    };
    bad(&good, 0o644, None, "context_mode", Level::Warning, "0644");
    bad(&good, 0o660, None, "context_mode", Level::Failure, "0660");
    bad("curent = \"x\"", 0o600, None, "context_parses", Level::Failure, "curent");
    bad(&good, 0o600, Some("clinic"), "context", Level::Failure, "no context clinic");
    bad("[contexts]", 0o600, None, "context", Level::Failure, "no current context");
    let nobody = good.replace("\"n1:7400\"", "");
    bad(&nobody, 0o600, None, "context", Level::Failure, "names no node");
    let (checks, has_context) = config::of_file(&dir.path().join("none.toml"), None);
    only(&checks, "context_file", Level::Failure, "No such file");
    assert!(!has_context);
}

#[tokio::test]
async fn a_closed_port_or_an_unknown_host_is_reported() {
    let hospital = TestCluster::founded("hospital");
    let credentials = hospital.credentials();
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = closed.local_addr().unwrap().to_string();
    drop(closed);
    only(&node::diagnose(&address, Some(&credentials)).await, "node_port", Level::Failure, "refused");
    let unknown = node::diagnose("no-such-host.invalid:7400", Some(&credentials)).await;
    only(&unknown, "node_name", Level::Failure, "no-such-host.invalid");
    for odd in ["n1", ":7400", "n1:port"] {
        only(
            &node::diagnose(odd, Some(&credentials)).await,
            "node_name",
            Level::Failure,
            "not a valid address",
        );
    }
}

#[tokio::test]
async fn a_server_without_tls_is_reported() {
    let hospital = TestCluster::founded("hospital");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut caller, _)) = listener.accept().await {
            let mut received = [0; 16];
            let _ = caller.read(&mut received).await;
            let _ = caller.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
        }
    });
    let checks = node::diagnose(&address, Some(&hospital.credentials())).await;
    only(&checks, "node_certificate", Level::Failure, "does not speak TLS");
}

#[tokio::test]
async fn a_node_certificate_is_checked_for_its_issuer_its_identity_and_its_validity_period() {
    let hospital = TestCluster::founded("hospital");
    let credentials = hospital.credentials();
    let now = SystemTime::now();
    let diagnose = async |at: SocketAddr| node::diagnose(&at.to_string(), Some(&credentials)).await;

    let stranger = TestCluster::founded("hospital").node("node/1", &node_usage(), HOUR, now).await;
    only(&diagnose(stranger).await, "node_certificate", Level::Failure, "not issued by your root CA");
    let old = hospital.node("node/1", &node_usage(), DAY, now - 2 * DAY).await;
    only(&diagnose(old).await, "node_certificate", Level::Failure, "has expired");
    let early = hospital.node("node/1", &node_usage(), DAY, now + 5 * HOUR).await;
    only(&diagnose(early).await, "node_certificate", Level::Failure, "not valid yet");
    let agent = hospital.node("agent/vn-1", &Usage::Client, DAY, now).await;
    only(&diagnose(agent).await, "node_certificate", Level::Failure, "it has the wrong identity");
    let usage = node_usage();
    let clinic = hospital.node("spiffe://clinic/node/1", &usage, HOUR, now).await;
    only(&diagnose(clinic).await, "node_certificate", Level::Failure, "belongs to cluster \"clinic\"");
    let person = hospital.node("person/eve", &usage, HOUR, now).await;
    only(&diagnose(person).await, "node_certificate", Level::Failure, "but a node was expected");
    // A valid node certificate passes. The next check fails, because the test listener serves no API.
    let fit = hospital.node("node/1", &node_usage(), HOUR, now).await;
    let checks = diagnose(fit).await;
    assert_eq!(of(&checks, "node_certificate").result, Level::Ok);
    assert_eq!(of(&checks, "node_knows_you").result, Level::Failure, "{checks:#?}");
}

#[tokio::test]
async fn a_node_that_refuses_the_client_certificate_is_reported() {
    let (hospital, other) = (TestCluster::founded("hospital"), TestCluster::founded("hospital"));
    // The client trusts both roots. The node trusts only its own root, which did not issue the client's certificate.
    let (chain, key) = hospital.leaf("node/1", &node_usage(), HOUR, SystemTime::now());
    let node = Credentials::from_pem(&chain, &key, &hospital.root.cert_pem).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let config = server_config(&node, ClientAuth::Required).unwrap();
    let mut inside = Box::pin(incoming(listener, config, &node, ConnectionLimits::default()));
    tokio::spawn(async move { while inside.next().await.is_some() {} });
    let both = format!("{}{}", other.root.cert_pem, hospital.root.cert_pem);
    crate::files::write_secret(&other.context().ca, both).unwrap();
    let checks = node::diagnose(&address, Some(&other.credentials())).await;
    only(&checks, "node_certificate", Level::Failure, "rejects your certificate");
}

#[test]
fn clock_skew_and_version_differences_are_reported() {
    let now = SystemTime::now();
    let clock = |theirs: SystemTime| node::clock(Some(theirs.into()), now, now + Duration::from_secs(2));
    assert_eq!(clock(now).result, Level::Ok);
    assert_eq!(clock(now + Duration::from_secs(6)).result, Level::Ok, "the call itself took 2 s");
    let ahead = clock(now + Duration::from_secs(9));
    assert_eq!((ahead.result, ahead.message.as_str()), (Level::Warning, "7.0 s apart"));
    let behind = clock(now - Duration::from_secs(60));
    assert_eq!((behind.result, behind.message.as_str()), (Level::Warning, "60.0 s apart"));
    assert_eq!(node::clock(None, now, now).result, Level::Note);
    assert_eq!(node::version(env!("CARGO_PKG_VERSION")).result, Level::Ok);
    only(&[node::version("9.9.9")], "node_version", Level::Warning, "9.9.9");
}

#[test]
fn the_output_marks_each_check_and_a_warning_is_not_a_failure() {
    let check = |kind, result| Check::new(kind, "is it", result).message("seen").fix("do").about("identity");
    let examined = DoctorReport::of(vec![
        check("a", Level::Ok),
        check("b", Level::Warning),
        check("c", Level::Skipped).message("").about("n1:7400"),
    ]);
    assert!(examined.passed);
    let expected = "\
identity
✓ is it: seen
! is it
    seen
      fix: do

n1:7400
- is it

0 failed, 1 warning";
    assert_eq!(examined.table(), expected);
    assert!(!DoctorReport::of(vec![check("a", Level::Failure)]).passed);
}
