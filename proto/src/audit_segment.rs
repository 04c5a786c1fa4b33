//! Builds, signs and checks audit segments. A segment is a batch of PostgreSQL's audit records from one member, with
//! one part per tenant. The segments form a hash chain.
//!
//! ```text
//! signature ─► hash of the header ─┬─► hash of the previous header
//!                                  └─► hash of each tenant's part ─► records
//! ```

use std::collections::BTreeMap;

use prost::Message;
use reeve_pki::{Credentials, agent_signature, credentials};
use reeve_types::{Stamp, TenantId};
use sha2::{Digest, Sha256};

use crate::v1::{
    AuditPart, AuditPartSummary, AuditSegment, AuditSegmentHeader, DatabaseAuditRecord, DatabaseAuditRecords,
};
use crate::values::time;

/// The start of the signed bytes. With this prefix, a signature that the agent made for another purpose cannot be
/// reused as the signature of a segment.
const PREFIX: &[u8] = b"reeve audit segment, format 1\0";

/// Identifies the newest segment of a chain. If the chain has no segment yet, `sequence` is 0 and `hash` is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// 32 hex digits.
    pub chain_id: String,
    pub sequence: u64,
    pub hash: Vec<u8>,
}

/// A segment whose signature and hashes are correct.
#[derive(Clone, Debug, PartialEq)]
pub struct Checked {
    pub header: AuditSegmentHeader,
    /// The SHA-256 of the header.
    pub hash: Vec<u8>,
    /// The records of the parts that are present, by tenant id.
    pub records: BTreeMap<String, Vec<DatabaseAuditRecord>>,
}

/// Why a segment is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("its header is malformed")]
    Header,
    #[error("it was altered, or not signed by the member that it names")]
    Signature,
    #[error("its signer's certificate was not issued by this cluster's CA")]
    Issuer,
    #[error("its records for tenant {0:?} do not match its header")]
    Part(String),
}

impl Checked {
    /// The head of the chain that ends with this segment.
    pub fn head(&self) -> Head {
        Head {
            chain_id: self.header.chain_id.clone(),
            sequence: self.header.sequence,
            hash: self.hash.clone(),
        }
    }

    /// Whether this segment comes directly after `head` in the same chain.
    pub fn follows(&self, head: &Head) -> bool {
        self.header.chain_id == head.chain_id
            && head.sequence.checked_add(1) == Some(self.header.sequence)
            && self.header.previous_hash == head.hash
    }

    /// Whether every part that the header lists is present.
    pub fn is_complete(&self) -> bool {
        self.records.len() == self.header.parts.len()
    }
}

/// Builds the unsigned segment that follows `head`, and returns it with the new head. All records must be from the same
/// UTC day.
pub fn seal(
    member: &str,
    head: &Head,
    now: Stamp,
    records: Vec<DatabaseAuditRecord>,
    mut salt: impl FnMut() -> [u8; 16],
) -> (AuditSegment, Head) {
    let mut by_tenant: BTreeMap<String, Vec<DatabaseAuditRecord>> = BTreeMap::new();
    for record in records {
        let of_tenant = by_tenant.entry(record.tenant_id.clone()).or_default();
        of_tenant.push(record);
    }
    let mut header = AuditSegmentHeader {
        member: member.to_owned(),
        chain_id: head.chain_id.clone(),
        sequence: head.sequence + 1,
        previous_hash: head.hash.clone(),
        seal_time: Some(time::timestamp(now)),
        parts: Vec::new(),
    };
    let mut segment = AuditSegment::default();
    for (tenant_id, records) in by_tenant {
        let mut summary = summarize(&tenant_id, &records);
        let salt = salt().to_vec();
        let records = DatabaseAuditRecords { records, salt }.encode_to_vec();
        summary.hash = hash(&records);
        header.parts.push(summary);
        segment.parts.push(AuditPart { tenant_id, records });
    }
    segment.header = header.encode_to_vec();
    let head = Head { chain_id: header.chain_id, sequence: header.sequence, hash: hash(&segment.header) };
    (segment, head)
}

/// Signs the segment with the agent's current key. The segment's hash does not change.
pub fn sign(segment: &mut AuditSegment, agent: &Credentials, now: Stamp) -> Result<(), credentials::Error> {
    segment.sign_time_ms = now.0;
    (segment.signature, segment.certificates) = agent.sign(&signed_bytes(segment))?;
    Ok(())
}

/// Checks the signature and the parts that are present. Without `roots_pem`, the issuer of the signer's certificate is
/// not checked, so anyone could have signed. The caller must then verify the segment's hash or its sender in some
/// other way.
pub fn check(segment: &AuditSegment, roots_pem: Option<&str>) -> Result<Checked, Error> {
    let header = AuditSegmentHeader::decode(segment.header.as_slice()).map_err(|_| Error::Header)?;
    if !is_well_formed(&header) {
        return Err(Error::Header);
    }
    let chain = &segment.certificates;
    let signer = agent_signature::signer(&signed_bytes(segment), &segment.signature, chain);
    if signer.as_ref() != Some(&header.member) {
        return Err(Error::Signature);
    }
    if roots_pem.is_some_and(|roots| !agent_signature::is_issued_under(chain, roots, segment.sign_time_ms)) {
        return Err(Error::Issuer);
    }
    let mut records = BTreeMap::new();
    for part in &segment.parts {
        let refused = || Error::Part(part.tenant_id.clone());
        let opened = open_part(&header, part).ok_or_else(refused)?;
        if records.insert(part.tenant_id.clone(), opened).is_some() {
            return Err(refused());
        }
    }
    Ok(Checked { header, hash: hash(&segment.header), records })
}

/// The SHA-256 of a header or a part.
pub fn hash(bytes: &[u8]) -> Vec<u8> {
    Sha256::digest(bytes).to_vec()
}

/// Validates a header strictly, because the chain id and the tenant ids are used in object names in the audit store.
fn is_well_formed(header: &AuditSegmentHeader) -> bool {
    let is_hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_tenant = |id: &str| id.is_empty() || TenantId::parse(id).is_ok();
    header.chain_id.len() == 32
        && header.chain_id.bytes().all(is_hex)
        && header.sequence > 0
        && header.parts.iter().all(|part| is_tenant(&part.tenant_id))
        && header.parts.is_sorted_by(|a, b| a.tenant_id < b.tenant_id)
}

fn open_part(header: &AuditSegmentHeader, part: &AuditPart) -> Option<Vec<DatabaseAuditRecord>> {
    let records = DatabaseAuditRecords::decode(part.records.as_slice()).ok()?.records;
    let mut summary = summarize(&part.tenant_id, &records);
    summary.hash = hash(&part.records);
    let is_own = records.iter().all(|record| record.tenant_id == part.tenant_id);
    (is_own && header.parts.contains(&summary)).then_some(records)
}

fn summarize(tenant_id: &str, records: &[DatabaseAuditRecord]) -> AuditPartSummary {
    let times = records.iter().filter_map(|record| time::micros(record.time.as_ref()?));
    AuditPartSummary {
        tenant_id: tenant_id.to_owned(),
        hash: Vec::new(),
        records: u32::try_from(records.len()).unwrap_or(u32::MAX),
        first_time: times.clone().min().map(time::from_micros),
        last_time: times.max().map(time::from_micros),
    }
}

fn signed_bytes(segment: &AuditSegment) -> Vec<u8> {
    let mut bytes = PREFIX.to_vec();
    bytes.extend(hash(&segment.header));
    bytes.extend(segment.sign_time_ms.to_be_bytes());
    bytes
}
