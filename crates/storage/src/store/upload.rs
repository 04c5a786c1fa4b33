//! Uploads an object. A small object is sent in a single request, and a larger object in parts of equal size.

use std::sync::Arc;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt, PutPayload, Result};
use tokio::task::JoinSet;

use super::error::{Reason, StoreError};

/// The size of a part. S3 requires at least 5 MiB, and some stores require parts of equal size.
pub(super) const PART_BYTES: usize = 8 << 20;
/// The maximum number of parts that S3 allows in one upload.
const PARTS_MAX: usize = 10_000;
/// The maximum number of parts that are sent at the same time.
const IN_FLIGHT_MAX: usize = 4;

/// An object that is being uploaded. End it with [`Upload::finish`] or [`Upload::abort`].
pub struct Upload {
    store: Arc<dyn ObjectStore>,
    path: Path,
    upload: Option<Box<dyn MultipartUpload>>,
    in_flight: JoinSet<Result<()>>,
    buffer: Vec<Bytes>,
    buffered_bytes: usize,
    count: usize,
    bytes: u64,
}

impl Upload {
    pub(super) fn new(store: Arc<dyn ObjectStore>, path: Path) -> Upload {
        Upload {
            store,
            path,
            upload: None,
            in_flight: JoinSet::new(),
            buffer: Vec::new(),
            buffered_bytes: 0,
            count: 0,
            bytes: 0,
        }
    }

    /// Appends bytes to the object. A part is sent whenever `PART_BYTES` have been buffered.
    pub async fn put(&mut self, piece: Bytes) -> Result<(), StoreError> {
        let mut rest = piece;
        while !rest.is_empty() {
            let taken = rest.split_to(rest.len().min(PART_BYTES - self.buffered_bytes));
            self.bytes += taken.len() as u64;
            self.buffered_bytes += taken.len();
            self.buffer.push(taken);
            if self.buffered_bytes == PART_BYTES {
                self.send().await?;
            }
        }
        Ok(())
    }

    /// Sends the remaining bytes and completes the object.
    pub async fn finish(&mut self) -> Result<(), StoreError> {
        if self.upload.is_none() {
            let whole: PutPayload = std::mem::take(&mut self.buffer).into_iter().collect();
            let put = self.store.put(&self.path, whole).await;
            return put.map(drop).map_err(|error| StoreError::of_store(&error));
        }
        if self.buffered_bytes > 0 {
            self.send().await?;
        }
        while let Some(sent) = self.in_flight.join_next().await {
            part_result(sent)?;
        }
        let Some(upload) = &mut self.upload else {
            return Ok(());
        };
        let Err(error) = upload.complete().await else {
            return Ok(());
        };
        // The request may have succeeded even though its response was lost. Check whether the object exists.
        match self.store.head(&self.path).await {
            Ok(found) if found.size == self.bytes => Ok(()),
            _ => Err(StoreError::of_store(&error)),
        }
    }

    /// Stops the upload and tries to delete its parts.
    pub async fn abort(&mut self) {
        self.in_flight.shutdown().await;
        if let Some(mut upload) = self.upload.take() {
            // If this fails, `Store::abort_uploads` cleans up later.
            let _ = upload.abort().await;
        }
    }

    async fn send(&mut self) -> Result<(), StoreError> {
        let upload = match &mut self.upload {
            Some(upload) => upload,
            none => {
                let begun = self.store.put_multipart(&self.path).await;
                none.insert(begun.map_err(|error| StoreError::of_store(&error))?)
            }
        };
        self.count += 1;
        if self.count > PARTS_MAX {
            let what =
                format!("a backup of more than {PARTS_MAX} parts of {PART_BYTES} bytes cannot be uploaded");
            return Err(StoreError::new(Reason::Full, what));
        }
        while self.in_flight.len() >= IN_FLIGHT_MAX {
            if let Some(sent) = self.in_flight.join_next().await {
                part_result(sent)?;
            }
        }
        let part: PutPayload = std::mem::take(&mut self.buffer).into_iter().collect();
        self.buffered_bytes = 0;
        self.in_flight.spawn(upload.put_part(part));
        Ok(())
    }
}

fn part_result(sent: Result<Result<()>, tokio::task::JoinError>) -> Result<(), StoreError> {
    match sent {
        Ok(sent) => sent.map_err(|error| StoreError::of_store(&error)),
        Err(error) => Err(StoreError::new(Reason::Other, error.to_string())),
    }
}
