//! An audit record and its fields.

use serde::{Deserialize, Serialize};

use crate::audit::canonical;
use crate::digest::{self, Hash};
use crate::ids::{ApprovalId, Revision, Stamp};
use crate::secret::Sealed;

/// The inputs that the proposer supplies for an audit record, such as its salt and the encrypted personal fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Seed {
    #[serde(deserialize_with = "serde_bytes::deserialize")]
    pub salt: [u8; 16],
    /// The caller's network address and name, encrypted with the audit key of the record's shard. Destroying that key
    /// makes the address and the name unreadable.
    pub personal: Option<Sealed>,
    /// The reason that the caller gave.
    pub reason: String,
    /// Ties the record to a trace.
    pub trace_id: String,
    /// SHA-256 of the certificate that the caller presented.
    #[serde(default, deserialize_with = "serde_bytes::deserialize")]
    pub certificate: Option<Hash>,
    /// The approval that allows the command. Applying the command marks the approval as used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<ApprovalId>,
}

/// Identifies the last record of a shard. A shard is the hash chain of one tenant's records, or of the fleet's records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Head {
    pub sequence: u64,
    pub chain: Hash,
}

/// A record in its stored form: its canonical bytes and its hashes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Record {
    pub shard: String,
    pub sequence: u64,
    #[serde(with = "serde_bytes")]
    pub canonical: Vec<u8>,
    #[serde(with = "serde_bytes")]
    pub leaf: Hash,
    #[serde(with = "serde_bytes")]
    pub previous: Hash,
    #[serde(with = "serde_bytes")]
    pub chain: Hash,
}

/// The fields of a record, as written into and read back from its canonical bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordFields {
    pub version: u16,
    pub shard: String,
    pub sequence: u64,
    pub stamp: Stamp,
    pub revision: Revision,
    pub actor: String,
    pub certificate: Option<Hash>,
    pub action: String,
    pub resource: String,
    pub outcome: String,
    pub reason: String,
    pub request_id: String,
    pub trace_id: String,
    /// The salted SHA-256 of the object as it was before the change. `after` hashes the object as it is afterwards.
    pub before: Hash,
    pub after: Hash,
    pub salt: [u8; 16],
    /// The encrypted personal fields: key id, nonce, associated data and ciphertext. Empty if there are none.
    pub personal: Vec<u8>,
    pub previous: Hash,
}

/// The current version of the record format.
pub const VERSION: u16 = 1;

/// Appends a record to a shard. Its sequence number and chain hash are computed from `head`, which then advances.
pub fn append(head: &mut Head, mut shown: RecordFields) -> Record {
    shown.version = VERSION;
    shown.sequence = head.sequence + 1;
    shown.previous = head.chain;
    let canonical = canonical::encode(&shown);
    let leaf = leaf(&canonical);
    let chain = chain(&head.chain, &leaf);
    let record =
        Record { shard: shown.shard, sequence: shown.sequence, canonical, leaf, previous: head.chain, chain };
    *head = Head { sequence: record.sequence, chain };
    record
}

pub(super) fn leaf(canonical: &[u8]) -> Hash {
    digest::of_bytes(&[&[0x00], canonical])
}

pub(super) fn chain(previous: &Hash, leaf: &Hash) -> Hash {
    digest::of_bytes(&[&[0x02], previous, leaf])
}
