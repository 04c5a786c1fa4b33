//! The stored form of the key ring. The keys' names are in plain text, and the keys themselves are encrypted.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::Stamp;

const WAL_PREFIX: &str = "wal/";

/// An encrypted key ring. The ring reveals no secret, so a copy of it can safely be stored next to any data that its
/// keys encrypt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ring {
    /// The id of the cluster's first key, even after that key is retired. This id identifies the cluster that owns the
    /// ring.
    pub first: String,
    pub generation: u64,
    pub provider: Provider,
    /// Key files that used to protect the ring. Nodes remove them.
    pub former_files: Vec<FormerFile>,
    /// Oldest first.
    pub keys: Vec<KeyInfo>,
    /// The key that decrypts `body`. This key is itself encrypted by the provider.
    pub wrapped_key: String,
    pub recovery: Option<Recovery>,
    /// The keys, encrypted, in base64.
    pub body: String,
}

/// One key of a ring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyInfo {
    pub id: String,
    pub kind: Kind,
    /// The generation of the ring that introduced the key; 0 for the cluster's first key.
    pub generation: u64,
    pub created: Stamp,
}

/// What a key is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Encrypts secrets and other keys. The first root key is also the first WAL key.
    Root,
    /// The passphrases of WAL archives are derived from this key.
    Wal,
    /// This key is combined with a tenant's first backup key to derive the tenant's later backup keys.
    Backup,
}

/// A second copy of the key that decrypts a ring's `body`. The recovery key can decrypt this copy without the provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Recovery {
    pub id: String,
    pub wrapped_key: String,
}

/// A key file that no longer protects the ring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FormerFile {
    pub id: String,
    /// Empty means the path in the setting `keys.path`.
    pub path: String,
}

/// The provider that protects a ring: a key file, Vault or KMS. This struct holds only the paths of credential files,
/// never the credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Provider {
    pub kind: ProviderKind,
    /// The id of the key in the file, the name of Vault's transit key, or the ARN of the KMS key. A ring written by
    /// release 0.2 may have the KMS key's id or alias instead of its ARN.
    pub key: String,
    /// The path of the file with the provider's secret. For Vault, the secret is a token, secret id or JWT. For AWS,
    /// it is the secret access key. For the file provider, it is the key itself, and an empty path means `keys.path`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub secret_file: String,
    /// The address of Vault, or of a KMS other than Amazon's.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub address: String,
    /// The CAs to trust: PEM text, or the absolute path of a PEM file. The path has no field of its own, because older
    /// agents would reject a new field.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub ca_pem: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// The mount path of Vault's transit engine.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub mount: String,
    pub auth: Auth,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub auth_mount: String,
    /// AppRole's role id, or the role of the Kubernetes login.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub role: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub region: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub access_key_file: String,
}

/// The kinds of provider.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProviderKind {
    #[default]
    File,
    Vault,
    AwsKms,
}

/// How a node logs in to a provider.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Auth {
    /// A Vault token or AWS keys, from files or the environment.
    #[default]
    Token,
    Approle,
    Kubernetes,
    InstanceRole,
}

/// The id of the WAL key with this number.
/// The number is the key's creation time in seconds, or 0 for the first root key.
pub fn wal_key_id(first: &str, number: u64) -> String {
    match number {
        0 => first.to_owned(),
        number => format!("{WAL_PREFIX}{number}"),
    }
}

/// The number of the WAL key with this id.
pub fn wal_key_number(first: &str, id: &str) -> Option<u64> {
    match id == first {
        true => Some(0),
        false => id.strip_prefix(WAL_PREFIX)?.parse().ok(),
    }
}

impl KeyInfo {
    /// The key that a cluster was created with.
    pub fn first(id: &str) -> KeyInfo {
        KeyInfo { id: id.to_owned(), kind: Kind::Root, generation: 0, created: Stamp(0) }
    }

    /// The key's number, if it is used as a WAL key.
    pub fn wal_number(&self) -> Option<u64> {
        match self.generation {
            0 => Some(0),
            _ => wal_key_number("", &self.id),
        }
    }
}

impl Ring {
    pub fn key(&self, id: &str) -> Option<&KeyInfo> {
        self.keys.iter().find(|key| key.id == id)
    }

    /// The newest key of a kind.
    pub fn current(&self, kind: Kind) -> Option<&KeyInfo> {
        self.keys.iter().rfind(|key| key.kind == kind)
    }

    /// The numbers of the ring's WAL keys, oldest first.
    pub fn wal_keys(&self) -> impl Iterator<Item = u64> + '_ {
        self.keys.iter().filter_map(KeyInfo::wal_number)
    }

    /// The number of the newest WAL key.
    pub fn wal_key(&self) -> u64 {
        self.wal_keys().last().unwrap_or(0)
    }
}

impl Kind {
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Root => "root",
            Kind::Wal => "wal",
            Kind::Backup => "backup",
        }
    }
}

impl ProviderKind {
    pub fn as_str(self) -> &'static str {
        match self {
            ProviderKind::File => "file",
            ProviderKind::Vault => "vault",
            ProviderKind::AwsKms => "aws-kms",
        }
    }
}

impl Provider {
    /// The path of the file on each node that holds the CAs to trust. `None` unless `ca_pem` is a path.
    pub fn ca_file(&self) -> Option<&str> {
        Some(self.ca_pem.as_str()).filter(|text| text.starts_with('/') && !text.contains("-----BEGIN"))
    }

    /// Whether `key` names a KMS key by an alias or by an alias's ARN.
    pub fn is_kms_alias(&self) -> bool {
        self.kind == ProviderKind::AwsKms && (self.key.starts_with("alias/") || self.key.contains(":alias/"))
    }

    /// The provider that a cluster starts with: the file at `keys.path`, which holds the cluster's first key.
    pub fn first_file(id: &str) -> Provider {
        Provider { key: id.to_owned(), ..Provider::default() }
    }
}

impl fmt::Display for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Provider { key, address, .. } = self;
        match self.kind {
            ProviderKind::File if self.secret_file.is_empty() => write!(f, "the file root.key ({key})"),
            ProviderKind::File => write!(f, "the file {} ({key})", self.secret_file),
            ProviderKind::Vault => write!(f, "Vault key {key} at {address}"),
            ProviderKind::AwsKms => write!(f, "AWS KMS key {key} in {}", self.region),
        }
    }
}
