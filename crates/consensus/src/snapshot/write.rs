//! Writes a snapshot incrementally, encrypting each block and computing the checksum.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{Context, SHA256};
use reeve_domain::State;
use reeve_storage::envelope::EnvelopeKey;

use super::layout::{BLOCK_BYTES_MAX, FORMAT, Header, MAGIC};
use super::recycle::truncate_here;
use super::{Draft, SnapshotFile, SnapshotStore, body};
use crate::threads::yield_cpu;
use crate::types::SnapshotMeta;

/// The writer syncs and pauses after this many bytes. A larger write would delay the flushes of the Raft log, which is
/// on the same disk.
const BYTES_AT_ONCE: usize = 256 << 10;
/// The writer yields the CPU after this many bytes, which take about 0.1 ms to encode.
const PIECE_BYTES: usize = 32 << 10;
/// A pause lasts `REST` times as long as the sync before it, up to `REST_MAX`.
const REST: u32 = 2;
const REST_MAX: Duration = Duration::from_millis(50);

impl SnapshotStore {
    /// Starts a new snapshot in a temporary file (a draft).
    pub(crate) fn writer(&self, meta: &SnapshotMeta) -> io::Result<Writer> {
        // A snapshot may arrive from the leader while this node writes its own, so each draft has a unique name.
        let number = self.drafts.fetch_add(1, Ordering::Relaxed);
        let draft = Draft(self.path_of(meta).with_extension(format!("{number}.tmp")));
        let mut out =
            HashingWriter { to: BufWriter::new(self.file_for(&draft.0)?), sum: Context::new(&SHA256) };
        let header = Header { format: FORMAT, cluster: self.cluster.clone(), meta: meta.clone() };
        let header = rmp_serde::to_vec_named(&header).map_err(io::Error::other)?;
        let header = self.sealer.seal(b"snapshot/header", &header).map_err(io::Error::other)?;
        out.write_all(MAGIC)?;
        out.write_all(&(header.len() as u32).to_be_bytes())?;
        out.write_all(&header)?;
        Ok(Writer { sealer: self.sealer.clone(), out, draft, block: Vec::new(), blocks: 0, unsynced: 0 })
    }
}

/// Pauses in proportion to how long the disk has been busy since `since`.
pub(super) fn rest(since: Instant) {
    std::thread::sleep((since.elapsed() * REST).min(REST_MAX));
}

/// Yields the CPU after each write.
struct YieldingWriter<W>(W);

impl<W: Write> Write for YieldingWriter<W> {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        self.0.write_all(piece)?;
        yield_cpu();
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

struct HashingWriter {
    to: BufWriter<File>,
    sum: Context,
}

impl HashingWriter {
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sum.update(bytes);
        self.to.write_all(bytes)
    }
}

/// A snapshot being written.
pub(crate) struct Writer {
    sealer: EnvelopeKey,
    /// Declared before `draft`, so that it is dropped first. Dropping `draft` starts to shrink the file, and flushing
    /// this buffer afterwards would make the file grow again.
    out: HashingWriter,
    draft: Draft,
    block: Vec<u8>,
    blocks: u64,
    unsynced: usize,
}

impl Writer {
    pub(crate) fn write_state(&mut self, state: &State) -> io::Result<()> {
        let mut pieces = BufWriter::with_capacity(PIECE_BYTES, YieldingWriter(self));
        let written = body::write(state, &mut pieces).and_then(|()| pieces.flush());
        // Take the `BufWriter` apart. If it were simply dropped, it would flush, and so retry a write that has failed.
        drop(pieces.into_parts());
        written
    }

    fn flush_block(&mut self) -> io::Result<()> {
        if self.block.is_empty() {
            return Ok(());
        }
        let aad = format!("snapshot/{}", self.blocks);
        let sealed = self.sealer.seal(aad.as_bytes(), &self.block).map_err(io::Error::other)?;
        self.out.write_all(&(sealed.len() as u32).to_be_bytes())?;
        self.out.write_all(&crc32c::crc32c(&sealed).to_be_bytes())?;
        self.out.write_all(&sealed)?;
        self.rest_after(sealed.len())?;
        self.block.clear();
        self.blocks += 1;
        Ok(())
    }

    fn rest_after(&mut self, bytes: usize) -> io::Result<()> {
        self.unsynced += bytes;
        if self.unsynced < BYTES_AT_ONCE {
            return Ok(());
        }
        self.unsynced = 0;
        self.out.to.flush()?;
        let since = Instant::now();
        self.out.to.get_ref().sync_data()?;
        rest(since);
        Ok(())
    }

    /// Completes and syncs the file. It stays a draft until `SnapshotStore::take_in` renames it.
    pub(crate) fn finish(mut self) -> io::Result<SnapshotFile> {
        self.flush_block()?;
        self.out.write_all(&0u32.to_be_bytes())?;
        let sum = self.out.sum.clone().finish();
        self.out.to.write_all(sum.as_ref())?;
        self.out.to.flush()?;
        truncate_here(self.out.to.get_ref())?;
        self.out.to.get_ref().sync_all()?;
        Ok(SnapshotFile { path: self.draft.0.clone(), _draft: Some(Arc::new(self.draft)) })
    }
}

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let remaining = BLOCK_BYTES_MAX - self.block.len();
        let taken = bytes.len().min(remaining);
        self.block.extend_from_slice(&bytes[..taken]);
        if self.block.len() == BLOCK_BYTES_MAX {
            self.flush_block()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
