//! Tests the verification of signed records. A record passes only if a node of this cluster signed it, and it has not
//! been changed since.

use std::time::SystemTime;

use reeve_domain::cluster::agent_record::{FORMAT, NUMBER_MAX, Statement, StatementBody};
use reeve_domain::values::Name;
use reeve_domain::{Revision, Stamp, TenantId};
use reeve_pki::{Authority, Issuer, KeyRequest, SpiffeId, Usage, ca};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

struct Cluster {
    name: &'static str,
    root: Authority,
    issuer: Issuer,
}

impl Cluster {
    fn new(name: &'static str) -> Cluster {
        let root = ca::root(name, now()).unwrap();
        let issuing = ca::issuing(&root, name, now()).unwrap();
        let issuer = Issuer::new(&issuing.cert_pem, &issuing.key_pem, &root.cert_pem).unwrap();
        Cluster { name, root, issuer }
    }

    fn leaf_at(&self, who: &str, usage: &Usage, ttl: Duration, at: SystemTime) -> Credentials {
        let request = KeyRequest::generate().unwrap();
        let who = SpiffeId::parse(&format!("spiffe://{}/{who}", self.name)).unwrap();
        let issued = self.issuer.issue(&request.csr_pem, &who, usage, ttl, at).unwrap();
        Credentials::from_pem(&issued.chain_pem, &request.key_pem, &self.root.cert_pem).unwrap()
    }

    fn client(&self, who: &str) -> Credentials {
        self.leaf_at(who, &Usage::Client, HOUR, now())
    }

    fn node(&self, number: u64) -> Credentials {
        let hosts = vec!["localhost".into()];
        self.leaf_at(&format!("node/{number}"), &Usage::Node { hosts }, HOUR, now())
    }
}

fn now() -> SystemTime {
    SystemTime::now()
}

fn statement(at: SystemTime) -> Statement {
    let at = at.duration_since(SystemTime::UNIX_EPOCH).unwrap();
    Statement {
        format: FORMAT,
        cluster: "hospital".into(),
        cluster_id: "c-1".into(),
        agent: Name::parse("vn-1").unwrap(),
        revision: Revision(7),
        at: Stamp(at.as_millis() as u64),
        body: StatementBody::Gone(TenantId::from_random(1)),
    }
}

fn verifier(cluster: &Cluster) -> RecordVerifier {
    RecordVerifier::new(cluster.name, &cluster.root.cert_pem).unwrap()
}

fn signed(leaf: &Credentials, at: SystemTime) -> SignedRecord {
    sign(&statement(at), leaf).unwrap()
}

#[test]
fn a_record_still_verifies_after_its_certificate_has_expired() {
    let cluster = Cluster::new("hospital");
    let year = Duration::from_secs(86_400 * 365);
    let usage = Usage::Node { hosts: vec!["localhost".into()] };
    let then = now() - Duration::from_secs(60);
    let made = signed(&cluster.leaf_at("node/3", &usage, Duration::from_secs(30), then), then);
    let (opened, node) = verifier(&cluster).open(&made).unwrap();
    assert_eq!((opened, node), (statement(then), 3));
    // The statement's time is signed, and must lie within the leaf's lifetime.
    for at in [now(), now() + year, then - year] {
        let leaf = cluster.leaf_at("node/3", &usage, Duration::from_secs(30), then);
        assert!(matches!(verifier(&cluster).open(&signed(&leaf, at)), Err(Error::Chain(_))));
    }
}

#[test]
fn a_retired_root_verifies_only_stored_records_from_before_its_retirement() {
    let (old, new) = (Cluster::new("hospital"), Cluster::new("hospital"));
    let record = signed(&old.node(1), now());
    let after = |last_revision| {
        let verifier = RecordVerifier::following(&new.node(1));
        verifier.with_retired(&old.root.cert_pem, last_revision).unwrap()
    };
    assert!(after(7).open_stored(&record).is_ok());
    assert!(after(7).open_stored(&signed(&new.node(1), now())).is_ok());
    assert!(matches!(after(7).open(&record), Err(Error::Chain(_))));
    assert!(matches!(after(6).open_stored(&record), Err(Error::Chain(_))));
}

#[test]
fn no_byte_of_a_record_can_be_changed() {
    let cluster = Cluster::new("hospital");
    let verifier = verifier(&cluster);
    let made = signed(&cluster.node(1), now());
    let export = |signed: &SignedRecord| RecordExport {
        format: FORMAT,
        agent: "vn-1".into(),
        records: vec![signed.clone()],
    };
    let bytes = export(&made).to_bytes().unwrap();
    let first = export(&made);
    assert_eq!(RecordExport::from_bytes(&bytes).unwrap(), first);
    assert!(verifier.open(&first.records[0]).is_ok());
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        let Ok(read) = RecordExport::from_bytes(&flipped) else {
            continue;
        };
        // The agent's name in the export is not signed, so check only flips that changed a record.
        for record in read.records.iter().filter(|record| **record != made) {
            assert!(verifier.open(record).is_err(), "byte {at} was flipped, and the record still verified");
        }
    }
}

#[test]
fn only_a_node_of_this_cluster_can_sign_a_record() {
    let cluster = Cluster::new("hospital");
    let verifier = verifier(&cluster);
    let open = |made: SignedRecord| verifier.open(&made).map(drop).unwrap_err();
    for who in ["agent/vn-1", "svc/portal", "person/ann"] {
        let refused = open(signed(&cluster.client(who), now()));
        assert!(matches!(refused, Error::NotANode(_)), "{who}: {refused}");
    }
    let same_name = Cluster::new("hospital");
    let refused = open(signed(&same_name.node(1), now()));
    assert!(matches!(refused, Error::Chain(_)), "{refused}");
    let foreign = Cluster::new("clinic");
    assert!(matches!(open(signed(&foreign.node(1), now())), Error::Chain(_)));

    let mut of_another = statement(now());
    of_another.cluster = "clinic".into();
    let made = sign(&of_another, &cluster.node(1)).unwrap();
    assert!(matches!(open(made), Error::Cluster { .. }));
    let mut newer = statement(now());
    newer.format = FORMAT + 1;
    let made = sign(&newer, &cluster.node(1)).unwrap();
    assert!(matches!(open(made), Error::Format(_)));

    // Two forgeries follow. The first combines a node's chain with an agent's signature. The second attaches a valid
    // signature to a different statement.
    let node = signed(&cluster.node(1), now());
    let agent = signed(&cluster.client("agent/vn-1"), now());
    let borrowed = SignedRecord { chain: node.chain.clone(), ..agent.clone() };
    assert!(matches!(open(borrowed), Error::Signature));
    let mut altered = statement(now());
    altered.revision = Revision(8);
    let altered =
        SignedRecord { statement: sign(&altered, &cluster.node(1)).unwrap().statement, ..node.clone() };
    assert!(matches!(open(altered), Error::Signature));
    let bare = SignedRecord { chain: Vec::new(), ..node };
    assert!(matches!(open(bare), Error::NoCertificate));
}

#[test]
fn a_signed_record_with_an_out_of_range_number_is_refused() {
    let cluster = Cluster::new("hospital");
    let node = cluster.node(1);
    let open_at = |revision: u64| {
        let mut open_at = statement(now());
        open_at.revision = Revision(revision);
        verifier(&cluster).open(&sign(&open_at, &node).unwrap()).map(drop)
    };
    assert!(open_at(NUMBER_MAX).is_ok());
    for absurd in [NUMBER_MAX + 1, u64::MAX - 1, u64::MAX] {
        let refused = open_at(absurd).unwrap_err();
        assert!(matches!(refused, Error::OutOfRange(_)), "{refused}");
        let message = refused.to_string();
        assert!(message.contains("revision") && message.contains(&absurd.to_string()), "{message}");
    }
}
