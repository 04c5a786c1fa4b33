//! Reads a snapshot block by block and verifies the checksum of the file.
//!
//! A snapshot's content must not be used before the checksum is verified. The exception is the header, which can be
//! read on its own.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256};
use reeve_storage::envelope::EnvelopeKey;

use super::SnapshotStore;
use super::layout::{
    BLOCK_BYTES_MAX, FORMAT, HEADER_BYTES_MAX, Header, MAGIC, SEALED_BYTES_MAX, SUM_BYTES, damaged,
};
use super::prune::ReaderGuard;
use crate::types::SnapshotMeta;

/// Reads a snapshot's decrypted payload.
pub(crate) struct Reader {
    path: PathBuf,
    id: [u8; SUM_BYTES as usize],
    from: BufReader<File>,
    sealer: EnvelopeKey,
    block: Vec<u8>,
    at: usize,
    blocks: u64,
    ended: bool,
    _reading: ReaderGuard,
}

impl Reader {
    /// The file's checksum, which identifies it.
    pub(crate) fn id(&self) -> [u8; SUM_BYTES as usize] {
        self.id
    }

    pub(super) fn open(store: &SnapshotStore, path: &Path) -> io::Result<(SnapshotMeta, Reader)> {
        let reading = store.readers.begin(path);
        let id = check_sum(store, path, |_| Ok(()))?;
        Reader::begin(store, path, id, reading)
    }

    /// Like `open`, but does not verify the checksum. The caller must verify the checksum, and discard the data if the
    /// checksum does not match.
    pub(super) fn open_unchecked(store: &SnapshotStore, path: &Path) -> io::Result<(SnapshotMeta, Reader)> {
        let reading = store.readers.begin(path);
        Reader::begin(store, path, sum_of(path)?, reading)
    }

    fn begin(
        store: &SnapshotStore,
        path: &Path,
        id: [u8; SUM_BYTES as usize],
        reading: ReaderGuard,
    ) -> io::Result<(SnapshotMeta, Reader)> {
        let mut from = BufReader::new(File::open(path)?);
        let meta = read_header(store, path, &mut from)?;
        let reader = Reader {
            path: path.to_owned(),
            id,
            from,
            sealer: store.sealer.clone(),
            block: Vec::new(),
            at: 0,
            blocks: 0,
            ended: false,
            _reading: reading,
        };
        Ok((meta, reader))
    }

    /// The next block, or `None` after the last block.
    pub(crate) fn next_block(&mut self) -> io::Result<Option<Vec<u8>>> {
        if self.ended {
            return Ok(None);
        }
        let len = read_u32(&mut self.from)? as usize;
        if len == 0 {
            self.ended = true;
            return Ok(None);
        }
        if len > SEALED_BYTES_MAX {
            return Err(damaged(&self.path, "a block is too long"));
        }
        let sum = read_u32(&mut self.from)?;
        let mut sealed = vec![0; len];
        self.from.read_exact(&mut sealed)?;
        if crc32c::crc32c(&sealed) != sum {
            return Err(damaged(&self.path, &format!("block {} fails its checksum", self.blocks)));
        }
        let aad = format!("snapshot/{}", self.blocks);
        let plain =
            self.sealer.open(aad.as_bytes(), &sealed).map_err(|e| damaged(&self.path, &e.to_string()))?;
        self.blocks += 1;
        Ok(Some(plain))
    }
}

impl Read for Reader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.at == self.block.len() {
            self.block = self.next_block()?.unwrap_or_default();
            self.at = 0;
        }
        let taken = into.len().min(self.block.len() - self.at);
        into[..taken].copy_from_slice(&self.block[self.at..self.at + taken]);
        self.at += taken;
        Ok(taken)
    }
}

/// Reads only a snapshot's header, and returns its metadata.
pub(super) fn meta_of(store: &SnapshotStore, path: &Path) -> io::Result<SnapshotMeta> {
    read_header(store, path, &mut BufReader::new(File::open(path)?))
}

/// The checksum stored at the end of a file, unverified.
pub(super) fn sum_of(path: &Path) -> io::Result<[u8; SUM_BYTES as usize]> {
    let mut from = File::open(path)?;
    from.seek(SeekFrom::End(-(SUM_BYTES as i64)))?;
    let mut sum = [0; SUM_BYTES as usize];
    from.read_exact(&mut sum)?;
    Ok(sum)
}

/// Reads the magic bytes and the header, and stops before the first block.
fn read_header(store: &SnapshotStore, path: &Path, from: &mut impl Read) -> io::Result<SnapshotMeta> {
    let mut magic = [0; 8];
    from.read_exact(&mut magic)?;
    if &magic != MAGIC {
        return Err(damaged(path, "it has no snapshot header"));
    }
    let len = read_u32(from)? as usize;
    if len > HEADER_BYTES_MAX {
        return Err(damaged(path, "its header is too long"));
    }
    let mut header = vec![0; len];
    from.read_exact(&mut header)?;
    let header = store.sealer.open(b"snapshot/header", &header).map_err(|e| damaged(path, &e.to_string()))?;
    let header: Header = rmp_serde::from_slice(&header).map_err(|e| damaged(path, &e.to_string()))?;
    if header.format != FORMAT || header.cluster != store.cluster {
        return Err(damaged(path, "it belongs to another cluster or has an unknown format"));
    }
    Ok(header.meta)
}

fn read_u32(from: &mut impl Read) -> io::Result<u32> {
    let mut bytes = [0; 4];
    from.read_exact(&mut bytes)?;
    Ok(u32::from_be_bytes(bytes))
}

/// Verifies the checksum of the whole file, and returns it.
pub(super) fn check_sum(
    store: &SnapshotStore,
    path: &Path,
    mut rest: impl FnMut(u64) -> io::Result<()>,
) -> io::Result<[u8; SUM_BYTES as usize]> {
    let len = fs::metadata(path)?.len();
    let mut left =
        len.checked_sub(SUM_BYTES).ok_or_else(|| damaged(path, &format!("it is too short, {len} bytes")))?;
    let mut from = File::open(path)?;
    let (mut sum, mut piece) = (Context::new(&SHA256), vec![0; BLOCK_BYTES_MAX]);
    while left > 0 {
        let wanted = piece.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        from.read_exact(&mut piece[..wanted])?;
        sum.update(&piece[..wanted]);
        left -= wanted as u64;
        rest(wanted as u64)?;
    }
    let mut written = [0; SUM_BYTES as usize];
    from.read_exact(&mut written)?;
    if sum.finish().as_ref() != written.as_slice() {
        let location = damage_location(store, path).unwrap_or_else(|error| error.to_string());
        return Err(damaged(path, &format!("its checksum does not match, {location}")));
    }
    Ok(written)
}

/// Locates the damage in a file whose checksum does not match, using the checksums of its blocks.
fn damage_location(store: &SnapshotStore, path: &Path) -> io::Result<String> {
    let bytes = fs::read(path)?;
    let body = &bytes[..bytes.len().saturating_sub(SUM_BYTES as usize)];
    let number = |at: usize| {
        let four = body.get(at..)?.first_chunk()?;
        usize::try_from(u32::from_be_bytes(*four)).ok()
    };
    if !body.starts_with(MAGIC) {
        return Ok("from byte 0 on: it has no snapshot header".to_owned());
    }
    let begins = MAGIC.len() + 4;
    let mut at = begins + number(MAGIC.len()).unwrap_or(body.len());
    let opens = |header: &[u8]| store.sealer.open(b"snapshot/header", header).is_ok();
    if !body.get(begins..at).is_some_and(opens) {
        return Ok(format!("from byte {} on: its header cannot be decrypted", MAGIC.len()));
    }
    for block in 0.. {
        let Some(len) = number(at) else {
            return Ok(format!("at byte {at}: block {block} is cut off"));
        };
        if len == 0 {
            break;
        }
        let is_complete = body.get(at + 8..at + 8 + len).map(crc32c::crc32c).map(u64::from)
            == number(at + 4).map(|sum| sum as u64);
        if !is_complete {
            return Ok(format!("from byte {at} on: block {block} fails its checksum"));
        }
        at += 8 + len;
    }
    Ok(format!("from byte {at} on: the damage is after the last block"))
}
