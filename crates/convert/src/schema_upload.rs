//! Packs migration files into the messages and chunks of a push.

use std::collections::HashMap;

use reeve_proto::v1;
use reeve_schema::{File, Migration, chunks};

/// The maximum total size of the chunks in one request. By default, the registry limits a request to 1 MiB.
const BATCH_BYTES_MAX: usize = 768 << 10;
/// The maximum encoding overhead of one chunk in a request.
const CHUNK_OVERHEAD_BYTES: usize = 8;

/// Splits chunks into lists that each fit in one request.
pub fn batches(chunks: Vec<Vec<u8>>) -> Vec<Vec<Vec<u8>>> {
    let (mut batches, mut remaining) = (Vec::<Vec<Vec<u8>>>::new(), 0);
    for chunk in chunks {
        let size = chunk.len() + CHUNK_OVERHEAD_BYTES;
        match batches.last_mut().filter(|_| size <= remaining) {
            Some(batch) => batch.push(chunk),
            None => {
                batches.push(vec![chunk]);
                remaining = BATCH_BYTES_MAX;
            }
        }
        remaining -= size;
    }
    batches
}

/// The compressed chunks of the files listed so far, by hash.
#[derive(Default)]
pub struct Packed {
    pub chunks: HashMap<Vec<u8>, Vec<u8>>,
}

impl Packed {
    pub fn list<'a>(
        &mut self,
        migrations: impl IntoIterator<Item = &'a Migration>,
    ) -> Vec<v1::SchemaMigration> {
        let pack = |migration: &Migration| v1::SchemaMigration {
            name: migration.name.clone(),
            file: Some(self.file(&migration.file)),
            down_file: migration.down_file.as_ref().map(|file| self.file(file)),
            has_down: migration.has_down,
        };
        migrations.into_iter().map(pack).collect()
    }

    pub fn file(&mut self, file: &File) -> v1::SchemaFile {
        let mut chunk_hashes = Vec::new();
        for chunk in chunks::pack(&file.bytes) {
            let hash = chunks::hash(&chunk).to_vec();
            chunk_hashes.push(hash.clone());
            self.chunks.insert(hash, chunk);
        }
        v1::SchemaFile {
            path: file.path.clone(),
            checksum: file.checksum(),
            size_bytes: file.bytes.len() as u64,
            chunk_hashes,
        }
    }
}
