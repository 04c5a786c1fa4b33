//! The keys for encryption at rest: the cluster's root key, and each node's data key.
//!
//! ```text
//! provider (file) ──root key──► encrypts secrets in State      (every node can decrypt them)
//!                      └─wraps─► node.key ──data key──► log payloads, snapshot blocks, archive values
//! ```

mod node_key;
mod root_key;

pub use node_key::open_or_make;
pub use root_key::{KeyProvider, RootKey};

use std::io;
use std::path::PathBuf;

use reeve_storage::envelope;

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
    /// The file holds no key.
    #[error("{} must hold 64 hex digits (a 256-bit key); make one with `openssl rand -hex 32`", .0.display())]
    NoKey(PathBuf),
    /// Other users can read the key file.
    #[error("{} can be read by others; set its mode to 0600", .0.display())]
    TooOpen(PathBuf),
    /// The wrapped key belongs to another root key, cluster or node.
    #[error("{} cannot be decrypted: it is damaged, or was encrypted with another root key or for another \
         node; use the original root key, or run `rejoin`", .0.display())]
    WrongRoot(PathBuf),
    #[error(transparent)]
    Envelope(#[from] envelope::Error),
}
