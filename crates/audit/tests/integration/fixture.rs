//! A fake registry for tests of the audit log. It has only its own records, a signing key, a clock, a store, and the
//! segments (batches of records) from one PostgreSQL server.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use prost::Message;
use reeve_audit::checkpoint::{Signed, Signer};
use reeve_audit::verify::{self, Kind, Report, Trust};
use reeve_audit::write::{Archive, Writer};
use reeve_convert::time;
use reeve_domain::audit::checkpoint::{Lock, RETENTION_DAYS_DEFAULT, Written};
use reeve_domain::audit::store::MemberHead;
use reeve_domain::audit::store::layout::{self, PartName};
use reeve_domain::audit::{Record, RecordFields, append};
use reeve_domain::values::Name;
use reeve_domain::{Stamp, State, TenantId};
use reeve_pki::{Credentials, Issuer, KeyRequest, SpiffeId, Usage, ca};
use reeve_proto::{audit_segment, v1};
use reeve_storage::store::{Location, S3Settings, Store, StoreError};
use tempfile::TempDir;

pub const DAY: u64 = 86_400_000;
pub const A: &str = "t_00000000000a";
pub const B: &str = "t_00000000000b";

/// The fake registry. Tests clone it to simulate a backup. The clone uses the same store as the original.
#[derive(Clone)]
pub struct Registry {
    pub state: State,
    pub records: BTreeMap<String, Vec<Record>>,
    pub store: Store,
    pub seed: u8,
    pub now: Stamp,
    pub held: BTreeSet<TenantId>,
    pub member_head: audit_segment::Head,
    agent: Credentials,
    folder: Arc<TempDir>,
}

fn agent() -> Credentials {
    let now = SystemTime::now();
    let root = ca::root("hospital", now).unwrap();
    let issuing = ca::issuing(&root, "hospital", now).unwrap();
    let issuer = Issuer::new(&issuing.cert_pem, &issuing.key_pem, &root.cert_pem).unwrap();
    let (request, id) = (KeyRequest::generate().unwrap(), SpiffeId::parse("spiffe://hospital/agent/vn-1"));
    let issued =
        issuer.issue(&request.csr_pem, &id.unwrap(), &Usage::Client, Duration::from_secs(3_600), now);
    Credentials::from_pem(&issued.unwrap().chain_pem, &request.key_pem, &root.cert_pem).unwrap()
}

impl Registry {
    pub fn new() -> Registry {
        let folder = tempfile::tempdir().unwrap();
        let mut state = State::default();
        state.cluster.id = "first".into();
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
        Registry {
            state,
            records: BTreeMap::new(),
            store: Store::open(&Location::Folder(folder.path().into()), &S3Settings::default()).unwrap(),
            seed: 1,
            now: Stamp(now.as_millis() as u64),
            held: BTreeSet::new(),
            member_head: audit_segment::Head { chain_id: "a".repeat(32), ..Default::default() },
            agent: agent(),
            folder: Arc::new(folder),
        }
    }

    /// Simulates one day. Adds two records for the fleet and for each tenant, stores two segments, writes a
    /// checkpoint, and advances the clock.
    pub async fn day(&mut self, actor: &str) -> Signed {
        for _ in 0..2 {
            for shard in ["fleet", A, B] {
                self.record(shard, actor);
            }
            self.segment().await;
        }
        let signed = self.checkpoint().await;
        self.now = self.now.plus_millis(DAY);
        signed
    }

    pub fn record(&mut self, shard: &str, actor: &str) {
        self.state.revision = self.state.revision.next();
        let fields = RecordFields {
            version: 0,
            shard: shard.into(),
            sequence: 0,
            stamp: self.now,
            revision: self.state.revision,
            actor: actor.into(),
            certificate: None,
            action: "tenant.update".into(),
            resource: shard.into(),
            outcome: "done".into(),
            reason: String::new(),
            request_id: String::new(),
            trace_id: String::new(),
            before: [1; 32],
            after: [2; 32],
            salt: [3; 16],
            personal: Vec::new(),
            previous: [0; 32],
        };
        let record = append(self.state.heads.entry(shard.into()).or_default(), fields);
        self.records.entry(shard.into()).or_default().push(record);
    }

    /// Stores a segment as the real registry does. The segment has one record for the server and one for each tenant.
    pub async fn segment(&mut self) {
        let record = |tenant: &str| v1::DatabaseAuditRecord {
            time: Some(time::timestamp(self.now)),
            tenant_id: tenant.into(),
            action: "DROP TABLE".into(),
            ..Default::default()
        };
        let records = ["", A, B].map(record).into();
        let (mut segment, head) =
            audit_segment::seal("vn-1", &self.member_head, self.now, records, || [5; 16]);
        audit_segment::sign(&mut segment, &self.agent, self.now).unwrap();
        let (member, hash) = (Name::parse("vn-1").unwrap(), head.hash.as_slice().try_into().unwrap());
        for (index, part) in std::mem::take(&mut segment.parts).into_iter().enumerate() {
            let name = PartName {
                last: self.now,
                first: self.now,
                id: PartName::id(&member, head.sequence, index, &hash),
                tenant: TenantId::parse(&part.tenant_id).ok(),
            };
            let object = v1::AuditSegment { parts: vec![part], ..segment.clone() };
            self.put(&name.object(), &object).await;
        }
        let entry = self.state.audit_store.members.get(&member).map_or(0, |head| head.entry) + 1;
        self.put(&layout::entry(&member, entry), &segment).await;
        let stored = MemberHead { entry, chain_id: head.chain_id.clone(), sequence: head.sequence, hash };
        self.state.audit_store.members.insert(member, stored);
        self.member_head = head;
    }

    async fn put(&self, name: &str, segment: &v1::AuditSegment) {
        let bytes = [segment.encode_to_vec(), vec![0; layout::TAG_BYTES]].concat();
        let until = SystemTime::now() + Duration::from_millis(DAY);
        self.store.put_retained(name, bytes.into(), until).await.unwrap();
    }

    pub fn signer(&self) -> Signer {
        Signer::from_seed(&[self.seed; 32]).unwrap()
    }

    /// Writes a checkpoint without recording it in `self.state`.
    pub async fn write(&self) -> Result<Signed, StoreError> {
        let (records, signer) = (self.records.clone(), self.signer());
        let archive: Archive = Arc::new(move |shard: &str, from: u64, count: usize| {
            let all = records.get(shard).ok_or("the archive cannot be read")?;
            Ok(all.iter().skip(from as usize - 1).take(count).cloned().collect())
        });
        let writer = Writer::open(&self.store, &signer).await?;
        writer.write(&self.state, &self.held, archive, self.now).await
    }

    pub async fn checkpoint(&mut self) -> Signed {
        let signed = self.write().await.unwrap();
        self.state.checkpoints.last = Some(Written {
            number: signed.checkpoint.number,
            at: self.now,
            revision: self.state.revision,
            hash: signed.hash,
            store: Name::parse("vn").unwrap(),
            lock: Lock::NotLocked,
        });
        signed
    }

    pub fn trust(&self, own: Option<&Signed>) -> Trust {
        Trust {
            keys: vec![self.signer().public()],
            checkpoint: own.cloned(),
            accepted: BTreeSet::new(),
            retention_days: RETENTION_DAYS_DEFAULT,
            members: None,
        }
    }

    pub async fn verify(&self, trust: &Trust) -> Report {
        let stores = std::slice::from_ref(&self.store);
        verify::stores(stores, trust, self.now).await.unwrap()
    }

    /// Returns the store's files whose paths contain all of `texts`, sorted by path.
    pub fn files(&self, texts: &[&str]) -> Vec<PathBuf> {
        let mut files = Vec::new();
        collect(self.folder.path(), &mut files);
        files.retain(|file| {
            let below = file.strip_prefix(self.folder.path()).unwrap().to_string_lossy();
            texts.iter().all(|text| below.contains(text))
        });
        files.sort();
        files
    }
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        match entry.unwrap().path() {
            path if path.is_dir() => collect(&path, files),
            path => files.push(path),
        }
    }
}

/// Returns the distinct kinds of the problems in the report.
pub fn kinds(report: &Report) -> Vec<Kind> {
    println!("{:#?}\nnot checked: {:#?}", report.problems, report.not_checked);
    let kinds: BTreeSet<Kind> = report.problems.iter().map(|problem| problem.kind).collect();
    kinds.into_iter().collect()
}
