//! Sends a folder to the registry: checks the push, uploads the chunks that are missing, then commits it.

use std::collections::HashMap;
use std::time::Duration;

use reeve_client::grpc::Api;
use reeve_client::v1;
use reeve_schema::{File, Folder, Migration, chunks};
use tonic::Request;

use super::history::Changes;
use crate::failure::Failure;

/// Chunk bytes in one request; the registry's default limit is 1 MiB.
const BATCH_BYTES_MAX: usize = 768 << 10;
/// What a chunk takes in a request beside its content, at most.
const CHUNK_OVERHEAD_BYTES: usize = 8;
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How a folder is pushed.
#[derive(Debug, Default)]
pub(crate) struct PushOptions<'a> {
    /// A new one by default.
    pub request_id: Option<String>,
    /// For each call.
    pub timeout: Option<Duration>,
    pub replace: bool,
    pub changes: Changes<'a>,
    pub remove_seeds: bool,
    pub large_objects: bool,
    pub search_path: Vec<String>,
    pub history_table: String,
    pub dry_run: bool,
}

impl PushOptions<'_> {
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(self.timeout.unwrap_or(CALL_TIMEOUT));
        request
    }
}

/// Pushes a folder. Returns what changed, and how many compressed bytes were uploaded (in a dry run: would be).
pub(crate) async fn push_folder(
    api: &Api,
    channel: &str,
    folder: &Folder,
    options: &PushOptions<'_>,
) -> Result<(v1::PushSchemaResponse, u64), Failure> {
    let mut packed = Packed::default();
    let squash = options.changes.squash.as_ref();
    let mut push = v1::PushSchemaRequest {
        request_id: options
            .request_id
            .clone()
            .unwrap_or_else(reeve_client::request_id),
        channel: channel.to_owned(),
        layout: folder.layout.name().to_owned(),
        versions: match squash {
            Some(squash) => packed.list(squash.versions.iter().copied()),
            None => packed.list(&folder.versions),
        },
        baseline: packed.list(squash.map(|squash| squash.baseline)).pop(),
        baseline_versions: squash.map_or_else(Vec::new, |squash| squash.stands_for.clone()),
        repair: options.changes.repair.clone(),
        repeatables: packed.list(&folder.repeatables),
        seeds: packed.list(folder.seeds.iter().filter(|_| !options.remove_seeds)),
        remove_seeds: options.remove_seeds,
        allow_out_of_order: folder.layout.allows_out_of_order() || options.changes.out_of_order,
        replace: options.replace,
        large_objects: options.large_objects,
        search_path: options.search_path.clone(),
        history_table: options.history_table.clone(),
        validate_only: true,
    };
    let plan = api
        .schemas()
        .push_schema(options.request(push.clone()))
        .await?
        .into_inner();
    let missing = plan.missing_chunk_hashes.iter();
    let missing: Vec<Vec<u8>> = missing.filter_map(|hash| packed.chunks.remove(hash)).collect();
    let bytes = missing.iter().map(|chunk| chunk.len() as u64).sum();
    if options.dry_run || !plan.changed {
        return Ok((plan, bytes));
    }
    for chunks in batches(missing) {
        let upload = v1::UploadSchemaChunksRequest {
            request_id: reeve_client::request_id(),
            chunks,
            validate_only: false,
        };
        api.schemas()
            .upload_schema_chunks(options.request(upload))
            .await?;
    }
    push.validate_only = false;
    let pushed = api.schemas().push_schema(options.request(push)).await?;
    Ok((pushed.into_inner(), bytes))
}

/// Uploads one file's chunks, and returns how a request names it.
pub(crate) async fn upload_file(api: &Api, file: &File) -> Result<v1::SchemaFile, Failure> {
    let mut packed = Packed::default();
    let listed = packed.file(file);
    for chunks in batches(packed.chunks.into_values().collect()) {
        let upload = v1::UploadSchemaChunksRequest {
            request_id: reeve_client::request_id(),
            chunks,
            validate_only: false,
        };
        let request = PushOptions::default().request(upload);
        api.schemas().upload_schema_chunks(request).await?;
    }
    Ok(listed)
}

fn batches(chunks: Vec<Vec<u8>>) -> Vec<Vec<Vec<u8>>> {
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
struct Packed {
    chunks: HashMap<Vec<u8>, Vec<u8>>,
}

impl Packed {
    fn list<'a>(&mut self, migrations: impl IntoIterator<Item = &'a Migration>) -> Vec<v1::SchemaMigration> {
        let pack = |migration: &Migration| v1::SchemaMigration {
            name: migration.name.clone(),
            file: Some(self.file(&migration.file)),
            down_file: migration.down_file.as_ref().map(|file| self.file(file)),
            has_down: migration.has_down,
        };
        migrations.into_iter().map(pack).collect()
    }

    fn file(&mut self, file: &File) -> v1::SchemaFile {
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
