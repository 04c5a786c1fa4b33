//! Pushes a migration folder to the registry: validates the push, uploads the missing chunks, then commits the push.

use std::time::Duration;

use reeve_client::grpc::Api;
use reeve_client::v1;
use reeve_convert::schema_upload::{Packed, batches};
use reeve_schema::{File, Folder};
use tonic::Request;

use super::history::Changes;
use crate::failure::Failure;

const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How a folder is pushed.
#[derive(Debug, Default)]
pub(crate) struct PushOptions<'a> {
    /// `None` generates a new id.
    pub request_id: Option<String>,
    /// The timeout of each call.
    pub timeout: Option<Duration>,
    pub reason: &'a str,
    pub replace: bool,
    pub changes: Changes<'a>,
    pub remove_seeds: bool,
    pub large_objects: bool,
    pub search_path: Vec<String>,
    pub history_table: String,
    /// `None` keeps the channel's options.
    pub channel: Option<v1::ChannelOptions>,
}

impl PushOptions<'_> {
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(self.timeout.unwrap_or(CALL_TIMEOUT));
        reeve_proto::audit_reason::with(request, self.reason)
    }
}

/// A push that the registry would accept.
pub(super) struct Planned<'a> {
    api: &'a Api,
    options: &'a PushOptions<'a>,
    pub(super) request: v1::PushSchemaRequest,
    /// The chunks that the registry lacks.
    missing: Vec<Vec<u8>>,
    pub(super) upload_bytes: u64,
    pub(super) plan: v1::PushSchemaResponse,
}

/// Pushes a folder without a trial run on a scratch database.
pub(crate) async fn push_folder(
    api: &Api,
    channel: &str,
    folder: &Folder,
    options: &PushOptions<'_>,
) -> Result<v1::PushSchemaResponse, Failure> {
    plan(api, channel, folder, options).await?.commit().await
}

pub(super) async fn plan<'a>(
    api: &'a Api,
    channel: &str,
    folder: &Folder,
    options: &'a PushOptions<'a>,
) -> Result<Planned<'a>, Failure> {
    let (push, mut packed) = pack(channel, folder, options);
    let plan = api.schemas().push_schema(options.request(push.clone())).await?.into_inner();
    let missing = plan.missing_chunk_hashes.iter();
    let missing: Vec<Vec<u8>> = missing.filter_map(|hash| packed.chunks.remove(hash)).collect();
    let upload_bytes = missing.iter().map(|chunk| chunk.len() as u64).sum();
    Ok(Planned { api, options, request: push, missing, upload_bytes, plan })
}

/// Uploads the chunks that the channel lacks, and returns the folder as the branch of a rehearsal or a preview.
///
/// The push is not planned, because a policy may forbid the caller to push.
pub(super) async fn branch(
    api: &Api,
    channel: &v1::SchemaChannel,
    folder: &Folder,
    options: &PushOptions<'_>,
) -> Result<v1::PushSchemaRequest, Failure> {
    let (push, mut packed) = pack(&channel.name, folder, options);
    let stored = channel.versions.iter().chain(&channel.repeatables).chain(&channel.baseline);
    let files = stored.flat_map(|migration| migration.file.iter().chain(&migration.down_file));
    for hash in files.flat_map(|file| &file.chunk_hashes) {
        packed.chunks.remove(hash);
    }
    upload(api, &Vec::from_iter(packed.chunks.into_values()), options).await?;
    Ok(v1::PushSchemaRequest { request_id: String::new(), validate_only: false, ..push })
}

/// The request that validates a push of the folder, and the chunks of its files.
fn pack(channel: &str, folder: &Folder, options: &PushOptions<'_>) -> (v1::PushSchemaRequest, Packed) {
    let mut packed = Packed::default();
    let squash = options.changes.squash.as_ref();
    let push = v1::PushSchemaRequest {
        request_id: options.request_id.clone().unwrap_or_else(reeve_client::request_id),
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
        trial: false,
        trial_without_baseline: false,
        options: options.channel.clone().map(|channel| v1::ChannelOptions {
            bootstrap: packed.list(&folder.bootstrap).pop().or(channel.bootstrap),
            ..channel
        }),
    };
    (push, packed)
}

impl Planned<'_> {
    /// Whether the push stores SQL for this version or baseline.
    pub(super) fn stores(&self, name: &String) -> bool {
        self.plan.added_versions.contains(name)
            || self.request.repair.contains(name)
            || self.request.baseline.iter().any(|baseline| baseline.name == *name)
    }

    /// Whether the push adds or repairs a version that the baseline replaces.
    ///
    /// New tenants run the baseline, but existing tenants run the version itself. The first trial tests only the
    /// baseline, so the version needs a second trial without the baseline.
    pub(super) fn stores_squashed(&self) -> bool {
        let is_new = |name| self.plan.added_versions.contains(name) || self.request.repair.contains(name);
        let is_first_push = self
            .plan
            .schema
            .as_ref()
            .is_some_and(|schema| schema.newest_version as usize == self.plan.added_versions.len());
        !is_first_push && self.request.baseline_versions.iter().any(is_new)
    }

    /// Uploads the missing chunks and starts a trial. Returns the id of the trial's operation.
    pub(super) async fn start_trial(
        &mut self,
        trial_without_baseline: bool,
    ) -> Result<String, tonic::Status> {
        upload(self.api, &self.missing, self.options).await?;
        self.missing.clear();
        let trial = v1::PushSchemaRequest {
            request_id: reeve_client::request_id(),
            trial: true,
            trial_without_baseline,
            ..self.request.clone()
        };
        let response = self.api.schemas().push_schema(self.options.request(trial)).await?;
        Ok(response.into_inner().trial_operation)
    }

    pub(super) async fn commit(mut self) -> Result<v1::PushSchemaResponse, Failure> {
        if !self.plan.changed {
            return Ok(self.plan);
        }
        upload(self.api, &self.missing, self.options).await?;
        self.request.validate_only = false;
        Ok(self.api.schemas().push_schema(self.options.request(self.request)).await?.into_inner())
    }
}

/// Uploads one file's chunks, and returns the reference to use in a request.
pub(crate) async fn upload_file(api: &Api, file: &File) -> Result<v1::SchemaFile, Failure> {
    let mut packed = Packed::default();
    let listed = packed.file(file);
    upload(api, &Vec::from_iter(packed.chunks.into_values()), &PushOptions::default()).await?;
    Ok(listed)
}

async fn upload(api: &Api, chunks: &[Vec<u8>], options: &PushOptions<'_>) -> Result<(), tonic::Status> {
    for chunks in batches(chunks.to_vec()) {
        let upload = v1::UploadSchemaChunksRequest {
            request_id: reeve_client::request_id(),
            chunks,
            validate_only: false,
        };
        api.schemas().upload_schema_chunks(options.request(upload)).await?;
    }
    Ok(())
}
