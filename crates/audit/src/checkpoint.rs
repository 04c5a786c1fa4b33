//! The format of an audit log checkpoint: a line of JSON, and a line with its Ed25519 signature.

use std::collections::BTreeMap;
use std::fmt;

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use reeve_domain::audit::Head;
use reeve_domain::digest::{self, Hash};
use serde::{Deserialize, Serialize};

pub(crate) const VERSION: u32 = 1;
/// The audit log has one shard per tenant. This additional shard holds the records that belong to no tenant.
pub(crate) const FLEET: &str = "fleet";
/// The signature covers this prefix followed by the JSON.
const CONTEXT: &[u8] = b"reeve audit checkpoint\n";

/// A hash or a public key, written as 64 hex digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Hex(pub Hash);

/// The signed content of a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Checkpoint {
    pub version: u32,
    /// Counts from 1 without gaps, even across restores of the registry.
    pub number: u64,
    /// The hash of the previous checkpoint. It is all zeros in the first checkpoint.
    pub previous: Hex,
    pub cluster: String,
    pub cluster_id: String,
    pub time_ms: u64,
    pub revision: u64,
    /// The public key that verifies this checkpoint's signature.
    pub key: Hex,
    pub retention_days: u32,
    pub expiry: Expiry,
    pub shards: BTreeMap<String, ShardHead>,
    pub members: BTreeMap<String, MemberHead>,
}

/// Describes which audit records have expired. The registry may have removed them from the audit store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Expiry {
    /// Records may be removed if the checkpoint with this number, or an earlier checkpoint, covers them.
    pub through: u64,
    /// For each shard under a legal hold, a lower checkpoint number that applies instead of `through`.
    pub held: BTreeMap<String, u64>,
}

/// A shard's last record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShardHead {
    pub sequence: u64,
    pub chain: Hex,
}

/// The last segment from one member. A segment is a batch of audit records, and a member is a PostgreSQL server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberHead {
    pub entry: u64,
    pub chain_id: String,
    pub sequence: u64,
    pub hash: Hex,
}

/// A checkpoint whose signature is valid for the key in its `key` field. That key is not necessarily trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signed {
    pub checkpoint: Checkpoint,
    /// The bytes of the stored object.
    pub bytes: Vec<u8>,
    /// The SHA-256 of `bytes`.
    pub hash: Hash,
}

/// The private key that signs checkpoints.
pub struct Signer(Ed25519KeyPair);

impl Signer {
    /// Derives the key from 32 random bytes.
    pub fn from_seed(seed: &[u8]) -> Result<Signer, String> {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed);
        pair.map(Signer).map_err(|error| format!("the signing key is invalid: {error}"))
    }

    pub fn public(&self) -> Hex {
        Hex(self.0.public_key().as_ref().try_into().unwrap_or_default())
    }

    /// Sets the checkpoint's `key`, and signs it.
    pub fn sign(&self, mut checkpoint: Checkpoint) -> Signed {
        checkpoint.key = self.public();
        // Serializing strings and numbers cannot fail.
        let json = serde_json::to_string(&checkpoint).unwrap_or_default();
        let signature = self.0.sign(&[CONTEXT, json.as_bytes()].concat());
        let bytes = format!("{json}\n{}\n", hex::encode(signature.as_ref())).into_bytes();
        Signed { checkpoint, hash: digest::of_bytes(&[&bytes]), bytes }
    }
}

impl Signed {
    /// Parses a checkpoint and verifies its signature. Any changed byte is an error.
    pub fn parse(bytes: &[u8]) -> Result<Signed, String> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }
        const MALFORMED: &str = "it is not a checkpoint";
        let text = std::str::from_utf8(bytes).map_err(|_| MALFORMED)?;
        let lines = text.strip_suffix('\n').and_then(|text| text.split_once('\n'));
        let (json, written) = lines.ok_or(MALFORMED)?;
        let Versioned { version } = serde_json::from_str(json).map_err(|_| MALFORMED)?;
        if version != VERSION {
            return Err(format!("its format version is {version}; this program reads version {VERSION}"));
        }
        let checkpoint: Checkpoint = serde_json::from_str(json).map_err(|_| MALFORMED)?;
        let signature = hex::decode(written).unwrap_or_default();
        let key = UnparsedPublicKey::new(&ED25519, checkpoint.key.0);
        let verified = key.verify(&[CONTEXT, json.as_bytes()].concat(), &signature);
        if verified.is_err() || hex::encode(&signature) != written {
            return Err("its signature does not match its content".to_owned());
        }
        Ok(Signed { checkpoint, bytes: bytes.to_vec(), hash: digest::of_bytes(&[bytes]) })
    }
}

impl Expiry {
    /// Returns the number of the checkpoint up to which this shard's records may have been removed.
    ///
    /// Pass `""` for records that come from a PostgreSQL server and belong to no tenant. Those records expire with the
    /// shard `fleet`.
    pub fn of(&self, shard: &str) -> u64 {
        let shard = if shard.is_empty() { FLEET } else { shard };
        self.held.get(shard).copied().unwrap_or(self.through)
    }

    /// Extends this expiry, so that it also covers the records that `other` allows to be removed.
    pub(crate) fn merge(&mut self, other: &Expiry) {
        let shards = self.held.keys().chain(other.held.keys());
        let held = shards.map(|shard| (shard.clone(), self.of(shard).max(other.of(shard))));
        self.held = held.collect();
        self.through = self.through.max(other.through);
    }
}

impl From<ShardHead> for Head {
    fn from(head: ShardHead) -> Head {
        Head { sequence: head.sequence, chain: head.chain.0 }
    }
}

impl TryFrom<String> for Hex {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Hex, &'static str> {
        let mut bytes = [0; 32];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| "expected 64 hex digits")?;
        Ok(Hex(bytes))
    }
}

impl From<Hex> for String {
    fn from(value: Hex) -> String {
        hex::encode(value.0)
    }
}

impl fmt::Display for Hex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}
