//! Writes a backup, which holds the State at one revision and all archived changes up to that revision.

use std::io::{self, Write};
use std::time::SystemTime;

use aws_lc_rs::rand;
use reeve_domain::machine::entry::FORMAT as ENTRY_FORMAT;
use reeve_domain::secret::Sealed;
use reeve_domain::{Revision, State};
use reeve_storage::envelope::{self, EnvelopeKey};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::frame::{FrameKind, FrameWriter};
use super::{BackupError, FORMAT, Header};
use crate::archive::Change;
use crate::keys::KeyProvider;

/// The associated data (AAD) for encrypting a backup file's own key with the root key.
pub(super) const KEY_AAD: &str = "backup_key";
/// The approximate size of a block before encryption.
const BLOCK_BYTES: usize = 512 << 10;

/// The first frame, which holds the file's wrapped key.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct KeyFrame {
    pub(super) format: u32,
    pub(super) key: Sealed,
    /// The key ring that contains the root key needed to unwrap `key`. Omitted if the cluster's keys have never been
    /// changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ring: Option<std::sync::Arc<reeve_domain::cluster::keys::Ring>>,
}

/// The totals of the contents, to detect a file that was truncated between two blocks.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Footer {
    pub(super) state_bytes: u64,
    pub(super) changes: u64,
    pub(super) records: u64,
}

/// The data to back up.
pub struct BackupSource<'a> {
    pub state: &'a State,
    /// Returns the next changes starting at a revision, in order. The list is empty if there are no more.
    pub changes: &'a mut dyn FnMut(Revision) -> Result<Vec<Change>, BackupError>,
    /// Called with the number of changes written so far.
    pub on_progress: &'a mut dyn FnMut(u64),
}

/// The header for a backup of this State.
pub fn header(state: &State, node: u64, now: SystemTime) -> Header {
    let never: u64 =
        state.revision_bumps.iter().map(|revision_bump| revision_bump.to.0 + 1 - revision_bump.from.0).sum();
    let since = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Header {
        format: FORMAT,
        entry_format: ENTRY_FORMAT,
        program: env!("CARGO_PKG_VERSION").to_owned(),
        node,
        cluster: state.cluster.name.clone(),
        cluster_id: state.cluster.id.clone(),
        cluster_version: state.cluster.version,
        revision: state.revision.0,
        tenants: state.tenants.len() as u64,
        changes: state.revision.0 - never,
        saved_ms: u64::try_from(since.as_millis()).unwrap_or(u64::MAX),
        state_hash: state.hash(),
    }
}

/// Writes the backup, and returns the file's SHA-256.
pub fn save(
    to: impl Write,
    root: &dyn KeyProvider,
    header: &Header,
    copy: BackupSource<'_>,
) -> Result<[u8; 32], BackupError> {
    let mut key = Zeroizing::new([0; 32]);
    rand::fill(key.as_mut_slice()).map_err(|_| envelope::Error::NoRandomness)?;
    let mut out = EncryptingWriter { frames: FrameWriter::begin(to)?, sealer: EnvelopeKey::new(&key) };
    let (sealed, ring) = root.seal_for_export(KEY_AAD, key.as_slice())?;
    let frame = KeyFrame { format: FORMAT, key: sealed, ring };
    out.frames.put(FrameKind::Key, &pack(&frame)?)?;
    out.put(FrameKind::Header, &pack(header)?)?;

    let mut blocks = BlockWriter { out: &mut out, block: Vec::new(), bytes: 0 };
    reeve_codec::state::write(copy.state, &mut blocks)?;
    blocks.flush_block()?;
    let mut foot = Footer { state_bytes: blocks.bytes, changes: 0, records: 0 };
    put_changes(&mut out, copy, &mut foot)?;
    out.put(FrameKind::Foot, &pack(&foot)?)?;
    Ok(out.frames.end()?)
}

fn put_changes<W: Write>(
    out: &mut EncryptingWriter<W>,
    copy: BackupSource<'_>,
    foot: &mut Footer,
) -> Result<(), BackupError> {
    let last = copy.state.revision;
    let mut next = Revision(1);
    let mut block = Vec::new();
    while next <= last {
        let changes = (copy.changes)(next)?;
        let Some(end) = changes.last().map(|change| change.revision) else {
            // Running out of changes before `last` is not an error. A restore makes the revision number jump ahead,
            // and the archive has no changes for the skipped revisions.
            break;
        };
        for change in changes.iter().filter(|change| change.revision <= last) {
            block.append(&mut reeve_codec::archive::encode(change)?);
            foot.changes += 1;
            foot.records += u64::from(change.record.is_some());
            if block.len() >= BLOCK_BYTES {
                out.put(FrameKind::Changes, &block)?;
                block.clear();
            }
        }
        next = end.next();
        (copy.on_progress)(foot.changes);
    }
    if !block.is_empty() {
        out.put(FrameKind::Changes, &block)?;
    }
    Ok(())
}

pub(super) fn pack<T: Serialize>(value: &T) -> Result<Vec<u8>, BackupError> {
    rmp_serde::to_vec_named(value).map_err(|error| BackupError::Io(io::Error::other(error)))
}

/// Writes frames with encrypted bodies.
struct EncryptingWriter<W> {
    frames: FrameWriter<W>,
    sealer: EnvelopeKey,
}

impl<W: Write> EncryptingWriter<W> {
    fn put(&mut self, kind: FrameKind, plain: &[u8]) -> Result<(), BackupError> {
        let sealed = self.sealer.seal(&kind.aad(self.frames.number()), plain)?;
        Ok(self.frames.put(kind, &sealed)?)
    }
}

/// Splits its input into blocks.
struct BlockWriter<'a, W> {
    out: &'a mut EncryptingWriter<W>,
    block: Vec<u8>,
    bytes: u64,
}

impl<W: Write> BlockWriter<'_, W> {
    fn flush_block(&mut self) -> io::Result<()> {
        if !self.block.is_empty() {
            self.out.put(FrameKind::State, &self.block).map_err(io::Error::other)?;
            self.block.clear();
        }
        Ok(())
    }
}

impl<W: Write> Write for BlockWriter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(BLOCK_BYTES - self.block.len());
        self.block.extend_from_slice(&bytes[..taken]);
        self.bytes += taken as u64;
        if self.block.len() == BLOCK_BYTES {
            self.flush_block()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
