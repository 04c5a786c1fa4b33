//! The key ring in memory, the providers that protect it, and the recovery key.
//!
//! ```text
//! file, Vault or KMS ─┬─► ring ─┬─► root keys ──► secrets, nodes' data keys, registry backups, tenants' key objects
//! recovery key ───────┘         ├─► WAL keys ───► the passphrases of WAL archives
//!                               └─► backup keys ► tenants' backup keys after the first one
//! ```
//! Only `provider::read_secret` is async. A function that calls a provider can block for a few seconds. The
//! documentation of each such function says that it calls the provider.

mod key_file;
mod key_ring;
pub mod provider;
mod recovery;
mod root_key;
pub mod tenant_key;
mod wrap;

use std::io;
use std::path::PathBuf;

use aws_lc_rs::rand;
use reeve_storage::envelope;
use zeroize::Zeroizing;

pub use key_file::KeyFile;
pub use key_ring::{Edit, KeyRing};
pub use recovery::RecoveryKey;
pub use root_key::{KeyProvider, RootKey};

/// A 256-bit key.
pub type Secret = Zeroizing<[u8; 32]>;

/// Why a key or an encrypted value could not be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file is not there, or cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The file cannot be written.
    #[error("cannot write {}", path.display())]
    Write {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The file holds no key.
    #[error("{} must hold 64 hex digits (a 256-bit key), a recovery key, or the output of `reeve key export`; make a \
         new key with `openssl rand -hex 32`", .0.display())]
    NoKey(PathBuf),
    /// Other users can read the key file.
    #[error("{} can be read by others; set its mode to 0600", .0.display())]
    TooOpen(PathBuf),
    /// The wrapped key was encrypted with another root key, or for another cluster or node.
    #[error("{} cannot be decrypted: it is damaged, or was encrypted with another root key or for another \
         node; use the original root key, or run `rejoin`", .0.display())]
    WrongRoot(PathBuf),
    /// The ring has no key with this id.
    #[error(
        "key {0} is not in the key ring; give the root.key or the recovery key of the cluster that used it"
    )]
    UnknownKey(String),
    /// A ring cannot be opened with any of the available keys.
    #[error("{0}")]
    Locked(String),
    /// The provider failed or refused. A later attempt may succeed.
    #[error("{provider} cannot be used: {why}")]
    Provider { provider: String, why: String },
    #[error("the key ring is damaged; use another copy")]
    DamagedRing,
    #[error(transparent)]
    Envelope(#[from] envelope::Error),
}

/// A new random key.
pub fn random() -> Result<Secret, Error> {
    let mut key = Zeroizing::new([0; 32]);
    rand::fill(key.as_mut_slice()).map_err(|_| envelope::Error::NoRandomness)?;
    Ok(key)
}

fn secret(bytes: &[u8]) -> Option<Secret> {
    bytes.try_into().ok().map(Zeroizing::new)
}

fn secret_from_hex(text: &str) -> Option<Secret> {
    let mut key = Zeroizing::new([0; 32]);
    hex::decode_to_slice(text, key.as_mut_slice()).ok()?;
    Some(key)
}
