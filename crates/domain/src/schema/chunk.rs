//! Stores the chunks of migration files, keyed by hash, and drops the chunks that no channel refers to.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::digest::{self, Hash};
use crate::ids::Stamp;
use crate::machine::audit_resource::AuditResource;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};

/// The maximum size of a chunk.
pub const CHUNK_BYTES_MAX: usize = 256 << 10;
/// The limit on the total size of stored chunks. Every node holds them in memory and writes them into each snapshot.
pub const STORED_BYTES_MAX: usize = 256 << 20;
/// The maximum number of stored chunks, regardless of their size.
pub const STORED_CHUNKS_MAX: usize = 200_000;
/// How long an unused chunk is kept. The push that needs it may still come, or an agent may still be fetching it.
pub const UNUSED_KEEP_MS: u64 = 3_600_000;

/// The SHA-256 of a chunk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ChunkHash(#[serde(with = "serde_bytes")] pub Hash);

impl fmt::Debug for ChunkHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&digest::hex(&self.0))
    }
}

/// A part of a compressed file. Clones share the bytes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Chunk(Arc<ByteBuf>);

impl Chunk {
    pub fn new(bytes: Vec<u8>) -> Chunk {
        Chunk(Arc::new(ByteBuf::from(bytes)))
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn hash(&self) -> ChunkHash {
        ChunkHash(digest::of_bytes(&[self.bytes()]))
    }
}

impl fmt::Debug for Chunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Chunk({} bytes)", self.bytes().len())
    }
}

/// A chunk as it is stored in the registry's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredChunk {
    pub chunk: Chunk,
    /// When the chunk was last uploaded, or when the last channel stopped referring to it. `None` while a channel
    /// refers to the chunk.
    pub unused_since: Option<Stamp>,
}

/// Chunks that are uploaded ahead of a push.
/// The state machine computes the hashes itself, so a chunk cannot be stored under the wrong hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Upload {
    pub chunks: Vec<Chunk>,
}

impl Upload {
    /// Describes the upload for the audit record.
    pub(crate) fn summary(&self) -> String {
        let bytes: usize = self.chunks.iter().map(|chunk| chunk.bytes().len()).sum();
        format!("{} chunks, {bytes} bytes", self.chunks.len())
    }
}

/// Stores chunks. If an unused chunk is uploaded again, it is kept for another [`UNUSED_KEEP_MS`].
pub fn upload(state: &mut State, at: Stamp, command: Upload) -> Result<Change, Refusal> {
    let mut changed = false;
    for (index, chunk) in command.chunks.into_iter().enumerate() {
        if !(1..=CHUNK_BYTES_MAX).contains(&chunk.bytes().len()) {
            let why = format!("must have 1 to {CHUNK_BYTES_MAX} bytes");
            return Err(Refusal::field(&format!("chunks[{index}]"), why));
        }
        let hash = chunk.hash();
        let stored = state.schema_chunks.get(&hash);
        if stored.is_none_or(|stored| stored.unused_since.is_some()) {
            let unused_since = Some(at);
            state.schema_chunks.insert(hash, StoredChunk { chunk, unused_since });
            changed = true;
        }
    }
    if !changed {
        return Ok(Change::none());
    }
    drop_expired(state, at);
    let chunks = state.schema_chunks.values();
    let bytes: usize = chunks.map(|stored| stored.chunk.bytes().len()).sum();
    if bytes > STORED_BYTES_MAX || state.schema_chunks.len() > STORED_CHUNKS_MAX {
        let why = format!(
            "the registry stores at most {} MiB of compressed schema files in {STORED_CHUNKS_MAX} chunks, and is full; \
             push smaller files or remove large seeds. Space that no channel uses is freed after an hour",
            STORED_BYTES_MAX >> 20
        );
        return Err(Refusal::field("chunks", why));
    }
    Ok(Change::of(AuditResource::SchemaChunks))
}

/// Marks each chunk as used or unused after a channel has changed, and drops the expired chunks.
pub(super) fn update_references(state: &mut State, at: Stamp) {
    let used: BTreeSet<&ChunkHash> = state.schemas.values().flat_map(|channel| channel.chunks()).collect();
    let outdated = state
        .schema_chunks
        .iter()
        .filter(|(hash, stored)| used.contains(hash) != stored.unused_since.is_none());
    let outdated: Vec<ChunkHash> = outdated.map(|(hash, _)| *hash).collect();
    for hash in outdated {
        if let Some(stored) = state.schema_chunks.get_mut(&hash) {
            stored.unused_since = (!used.contains(&hash)).then_some(at);
        }
    }
    drop_expired(state, at);
}

fn drop_expired(state: &mut State, at: Stamp) {
    let is_expired = |since: Stamp| at.millis_since(since) >= UNUSED_KEEP_MS;
    let chunks = state.schema_chunks.iter();
    let expired = chunks.filter(|(_, stored)| stored.unused_since.is_some_and(is_expired));
    for hash in expired.map(|(hash, _)| *hash).collect::<Vec<_>>() {
        state.schema_chunks.remove(&hash);
    }
}
