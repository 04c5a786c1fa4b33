//! Implements the S3 operations by delegating to the s3s-fs crate. That crate cannot list multipart uploads, so this
//! module tracks and lists them itself.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use parking_lot::Mutex;
use s3s::dto::*;
use s3s::{S3, S3Request, S3Response, S3Result};
use s3s_fs::FileSystem;

#[derive(Clone)]
pub(crate) struct Backend(Arc<Inner>);

struct Inner {
    root: PathBuf,
    files: FileSystem,
    object_lock: bool,
    ignores_conditions: bool,
    /// The object key of each multipart upload in progress, by upload id.
    uploads: Mutex<BTreeMap<String, String>>,
    /// The number of successful `PutObject` requests, by object key.
    written: Mutex<BTreeMap<String, usize>>,
    /// Serializes conditional writes. s3s-fs checks the condition and writes in two separate steps, so without this
    /// lock two concurrent requests could both create the same object.
    one_by_one: tokio::sync::Mutex<()>,
}

impl Backend {
    pub(crate) fn open(root: &Path, options: &super::Options) -> Result<Backend> {
        let files = FileSystem::new(root).map_err(|error| anyhow::anyhow!("{error:?}"))?;
        Ok(Backend(Arc::new(Inner {
            root: root.to_owned(),
            files,
            object_lock: options.object_lock,
            ignores_conditions: options.ignores_conditions,
            uploads: Mutex::default(),
            written: Mutex::default(),
            one_by_one: tokio::sync::Mutex::default(),
        })))
    }

    fn require_checksum(&self, sha256: Option<&String>) -> S3Result<()> {
        match self.0.object_lock && sha256.is_none() {
            true => Err(s3s::s3_error!(
                InvalidRequest,
                "Content-MD5 OR x-amz-checksum- HTTP header is required for requests with Object Lock parameters"
            )),
            false => Ok(()),
        }
    }

    pub(crate) fn uploads(&self) -> Vec<String> {
        self.0.uploads.lock().values().cloned().collect()
    }

    pub(crate) fn written(&self) -> BTreeMap<String, usize> {
        self.0.written.lock().clone()
    }
}

#[async_trait::async_trait]
impl S3 for Backend {
    async fn put_object(&self, mut req: S3Request<PutObjectInput>) -> S3Result<S3Response<PutObjectOutput>> {
        self.require_checksum(req.input.checksum_sha256.as_ref())?;
        req.input.if_none_match.take_if(|_| self.0.ignores_conditions);
        let _lock = match req.input.if_none_match.is_some() {
            true => Some(self.0.one_by_one.lock().await),
            false => None,
        };
        let key = req.input.key.clone();
        let put = self.0.files.put_object(req).await?;
        *self.0.written.lock().entry(key).or_default() += 1;
        Ok(put)
    }

    async fn get_object(&self, req: S3Request<GetObjectInput>) -> S3Result<S3Response<GetObjectOutput>> {
        self.0.files.get_object(req).await
    }

    async fn head_object(&self, req: S3Request<HeadObjectInput>) -> S3Result<S3Response<HeadObjectOutput>> {
        // If the key is only a prefix of other keys, report it as missing, as S3 does. s3s-fs stores a prefix as a
        // directory, and would fail on that directory.
        if self.0.root.join(&req.input.bucket).join(&req.input.key).is_dir() {
            return Err(s3s::s3_error!(NoSuchKey));
        }
        self.0.files.head_object(req).await
    }

    async fn delete_objects(
        &self,
        req: S3Request<DeleteObjectsInput>,
    ) -> S3Result<S3Response<DeleteObjectsOutput>> {
        self.0.files.delete_objects(req).await
    }

    async fn delete_object(
        &self,
        req: S3Request<DeleteObjectInput>,
    ) -> S3Result<S3Response<DeleteObjectOutput>> {
        self.0.files.delete_object(req).await
    }

    async fn list_objects_v2(
        &self,
        req: S3Request<ListObjectsV2Input>,
    ) -> S3Result<S3Response<ListObjectsV2Output>> {
        self.0.files.list_objects_v2(req).await
    }

    async fn create_multipart_upload(
        &self,
        req: S3Request<CreateMultipartUploadInput>,
    ) -> S3Result<S3Response<CreateMultipartUploadOutput>> {
        let key = req.input.key.clone();
        let begun = self.0.files.create_multipart_upload(req).await?;
        if let Some(id) = &begun.output.upload_id {
            self.0.uploads.lock().insert(id.to_string(), key);
        }
        Ok(begun)
    }

    async fn upload_part(&self, req: S3Request<UploadPartInput>) -> S3Result<S3Response<UploadPartOutput>> {
        self.require_checksum(req.input.checksum_sha256.as_ref())?;
        self.0.files.upload_part(req).await
    }

    async fn complete_multipart_upload(
        &self,
        req: S3Request<CompleteMultipartUploadInput>,
    ) -> S3Result<S3Response<CompleteMultipartUploadOutput>> {
        let id = req.input.upload_id.to_string();
        let done = self.0.files.complete_multipart_upload(req).await?;
        self.0.uploads.lock().remove(&id);
        Ok(done)
    }

    async fn abort_multipart_upload(
        &self,
        req: S3Request<AbortMultipartUploadInput>,
    ) -> S3Result<S3Response<AbortMultipartUploadOutput>> {
        let id = req.input.upload_id.to_string();
        let done = self.0.files.abort_multipart_upload(req).await?;
        self.0.uploads.lock().remove(&id);
        Ok(done)
    }

    async fn list_multipart_uploads(
        &self,
        req: S3Request<ListMultipartUploadsInput>,
    ) -> S3Result<S3Response<ListMultipartUploadsOutput>> {
        let prefix = req.input.prefix.unwrap_or_default();
        let uploads = self.0.uploads.lock();
        let found = uploads.iter().filter(|(_, key)| key.starts_with(&prefix));
        let listed = found.map(|(id, key)| MultipartUpload {
            key: Some(key.clone()),
            upload_id: Some(id.clone()),
            ..Default::default()
        });
        Ok(S3Response::new(ListMultipartUploadsOutput {
            bucket: Some(req.input.bucket),
            prefix: Some(prefix.clone()),
            uploads: Some(listed.collect()),
            ..Default::default()
        }))
    }
}
