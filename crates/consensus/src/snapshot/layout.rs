//! The layout of a snapshot file, and the errors for a file that does not match it.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::types::SnapshotMeta;

pub(super) const MAGIC: &[u8; 8] = b"REEVESN1";
/// The maximum plaintext size of a block. It is limited because vote and append requests must wait while a block is
/// encoded for a peer. This crate's tests use a tiny size, so that even a small State spans several blocks.
pub(super) const BLOCK_BYTES_MAX: usize = if cfg!(test) { 512 } else { 256 << 10 };
/// The maximum size of an encrypted block. Every release must stay within this limit, even if it uses a different
/// `BLOCK_BYTES_MAX`.
pub(super) const SEALED_BYTES_MAX: usize = 2 << 20;
pub(super) const HEADER_BYTES_MAX: usize = 1 << 20;
/// The error number for an unreadable sector.
const EIO: i32 = 5;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Header {
    pub(super) format: u32,
    pub(super) cluster: String,
    pub(super) meta: SnapshotMeta,
}

pub(super) const FORMAT: u32 = 1;
/// The length of the SHA-256 checksum at the end of the file.
pub(super) const SUM_BYTES: u64 = 32;

pub(super) fn damaged(path: &Path, what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("snapshot {} is damaged: {what}", path.display()))
}

pub(super) fn is_damage(error: &io::Error) -> bool {
    let is_odd = matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof);
    is_odd || error.raw_os_error() == Some(EIO)
}
