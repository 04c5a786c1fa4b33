//! Writes a dump as numbered parts and reads it back, with a few parts in memory at a time.

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::ObjectStoreExt;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::task::JoinSet;

use super::{Repository, damaged, delete_folder, failed, get, missing, other};
use crate::store::StoreError;

pub(super) const PART_BYTES: usize = 8 << 20;
const PARTS_IN_FLIGHT: usize = 2;
/// On rows, the default level takes more time than PostgreSQL needs to read them, and saves little or nothing.
const ZSTD_LEVEL: i32 = 1;

/// The parts that were written by one attempt to take a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parts {
    /// The attempt's id. It is random, so that two attempts never write the same object.
    pub attempt: String,
    pub count: u64,
    pub dump_bytes: u64,
    pub stored_bytes: u64,
}

impl Parts {
    /// An attempt that has written nothing yet.
    pub fn begin() -> Result<Parts, StoreError> {
        let mut random = [0; 8];
        aws_lc_rs::rand::fill(&mut random)
            .map_err(|_| other("the system's random number generator failed"))?;
        Ok(Parts { attempt: hex::encode(random), count: 0, dump_bytes: 0, stored_bytes: 0 })
    }
}

impl Repository {
    /// Reads `dump` to its end, and stores it as parts. After each read, `advance` is called with the number of bytes
    /// read.
    pub async fn write(
        &self,
        backup: &str,
        parts: &mut Parts,
        mut dump: impl AsyncRead + Unpin,
        advance: impl Fn(u64),
    ) -> Result<(), StoreError> {
        let mut uploads: JoinSet<Result<u64, StoreError>> = JoinSet::new();
        loop {
            let mut part = Vec::with_capacity(PART_BYTES);
            let mut rest = (&mut dump).take(PART_BYTES as u64);
            while rest.limit() > 0 {
                match rest.read_buf(&mut part).await.map_err(other)? {
                    0 => break,
                    read => advance(read as u64),
                }
            }
            let in_flight_max = if part.is_empty() { 1 } else { PARTS_IN_FLIGHT };
            while uploads.len() >= in_flight_max
                && let Some(upload) = uploads.join_next().await
            {
                parts.stored_bytes += upload.map_err(other)??;
            }
            if part.is_empty() {
                return Ok(());
            }
            parts.dump_bytes += part.len() as u64;
            uploads.spawn(self.clone().put(self.part_name(backup, parts, parts.count), part));
            parts.count += 1;
        }
    }

    /// Yields the dump, part by part. A part is yielded only after it has been authenticated.
    pub fn read(&self, backup: &str, parts: &Parts) -> BoxStream<'static, Result<Bytes, StoreError>> {
        let (repository, backup, parts) = (self.clone(), backup.to_owned(), parts.clone());
        let fetches = stream::iter(0..parts.count).map(move |number| {
            let name = repository.part_name(&backup, &parts, number);
            // Fetch in a separate task, so that the next part is downloaded while the reader processes the current
            // part.
            let fetch = tokio::spawn(repository.clone().fetch_from_either(name));
            async { fetch.await.map_err(other)? }
        });
        fetches.buffered(PARTS_IN_FLIGHT).boxed()
    }

    /// Reads and authenticates every part. `advance` is called with each part's uncompressed size.
    pub async fn verify(&self, backup: &str, parts: &Parts, advance: impl Fn(u64)) -> Result<(), StoreError> {
        let mut dump = self.read(backup, parts);
        while let Some(part) = dump.try_next().await? {
            advance(part.len() as u64);
        }
        Ok(())
    }

    /// Deletes the parts of an attempt that will not be committed.
    pub async fn discard(&self, backup: &str, parts: &Parts) -> Result<(), StoreError> {
        delete_folder(&self.store, &self.name(backup, &parts.attempt)).await
    }

    pub(super) fn part_name(&self, backup: &str, parts: &Parts, number: u64) -> String {
        self.name(backup, &format!("{}/{number:08}", parts.attempt))
    }

    async fn put(self, name: String, part: Vec<u8>) -> Result<u64, StoreError> {
        let (store, path) = (self.store.clone(), self.store.path(&name));
        let sealing = tokio::task::spawn_blocking(move || {
            let compressed = zstd::bulk::compress(&part, ZSTD_LEVEL).map_err(other)?;
            drop(part);
            self.seal(&name, &compressed)
        });
        let sealed = sealing.await.map_err(other)??;
        let bytes = sealed.len() as u64;
        store.objects().put(&path, sealed.into()).await.map_err(failed)?;
        Ok(bytes)
    }

    async fn fetch_from_either(self, name: String) -> Result<Bytes, StoreError> {
        self.read_either(|from| from.fetch(name.clone())).await
    }

    async fn fetch(self, name: String) -> Result<Bytes, StoreError> {
        let Some(sealed) = get(&self.store, &name).await? else {
            return Err(missing(&self.store, &name).await);
        };
        let opening = tokio::task::spawn_blocking(move || {
            let compressed = self.open(&name, &sealed)?;
            drop(sealed);
            let part = zstd::bulk::decompress(&compressed, PART_BYTES);
            part.map(Bytes::from).map_err(|_| damaged(&name, "cannot be decompressed"))
        });
        opening.await.map_err(other)?
    }
}
