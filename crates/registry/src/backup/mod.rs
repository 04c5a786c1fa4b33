//! Backups of the registry itself. A backup is one file that holds the State at one revision, and the archive of all
//! changes up to that revision.
//!
//! ```text
//! published State + archive ─► save ─► an API stream, or the backup store (scheduled, on the leader)
//! a survivor's folder ─► extract ─► the same file ─► check ─► restore ─► the first node of a new cluster
//! ```
//! ```text
//! magic | key | header | state* | changes* | foot | sum          each a frame: kind, length, crc32c, body
//! ```
//! The header, state, changes and footer are encrypted with a key generated for this file. That key is wrapped with the
//! root key. Without the root key, a file reveals only its size. The sum is the SHA-256 of everything before it.

mod agent_records;
pub mod automatic;
mod check;
mod chunk_writer;
mod extract;
mod frame;
mod from_store;
pub mod offline;
mod restore;
mod save;
pub mod schedule;
pub mod store;

#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;

use reeve_domain::audit::ChainBreak;
use reeve_storage::envelope;
use serde::{Deserialize, Serialize};

pub use agent_records::RejectedRecord;
pub use check::{VerifyReport, check, open};
pub use chunk_writer::ChunkWriter;
pub use extract::extract;
pub use restore::{RestoreOptions, RestoreReport, restore};
pub use save::{BackupSource, header, save};

use crate::archive::ArchiveError;
use crate::keys;

/// The current file format.
pub const FORMAT: u32 = 1;

/// A backup's metadata. It is encrypted, like the contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Header {
    pub format: u32,
    /// The format of the log entries that produced this State.
    pub entry_format: u16,
    /// The version of the program that wrote the backup.
    pub program: String,
    /// The node that wrote the backup.
    pub node: u64,
    pub cluster: String,
    pub cluster_id: String,
    pub cluster_version: u32,
    pub revision: u64,
    pub tenants: u64,
    /// The number of archived changes in the backup.
    pub changes: u64,
    /// When the backup was written, in milliseconds since 1970.
    pub saved_ms: u64,
    pub state_hash: [u8; 32],
}

/// Why a backup cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// Bytes were changed, lost or added.
    #[error("block {block} (byte {at}) is damaged: {why}; use another copy")]
    Damaged { block: u64, at: u64, why: String },
    /// The file does not start like a backup.
    #[error("this is not a registry snapshot: {0}")]
    NoSnapshot(String),
    /// The file has a format that this release does not support.
    #[error("it has format {found}, and this program reads format {FORMAT}; use a newer reeve-registry")]
    Format { found: u32 },
    /// The file was encrypted with another root key.
    #[error(
        "it was encrypted with root key {sealed}, but the given root key is {given}; use the root.key of \
         the cluster it was saved from, or its recovery key"
    )]
    WrongKey { sealed: String, given: String },
    /// The checksums are valid, but the contents are inconsistent.
    #[error("its contents are inconsistent: {0}; use another copy")]
    Odd(String),
    /// An audit chain in the backup is broken.
    #[error("an audit chain in it is broken: {0}; use another copy")]
    Chain(#[from] ChainBreak),
    /// An argument of the command is invalid. The backup is not at fault.
    #[error("{flag}: {why}")]
    Argument { flag: &'static str, why: String },
    /// An operation on a file or folder failed.
    #[error("{}: {why}", path.display())]
    File { path: PathBuf, why: String },
    #[error("the snapshot cannot be written or read: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Vault(#[from] keys::Error),
}

impl From<envelope::Error> for BackupError {
    fn from(error: envelope::Error) -> BackupError {
        BackupError::Vault(error.into())
    }
}

impl BackupError {
    fn file(path: &std::path::Path, why: impl std::fmt::Display) -> BackupError {
        BackupError::File { path: path.to_owned(), why: why.to_string() }
    }
}
