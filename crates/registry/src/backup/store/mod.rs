//! Writes scheduled registry backups to an object store, verifies them and marks them complete.
//!
//! A backup counts as complete once a marker object names it. The marker is written only after the backup was read back
//! intact. Each backup period, called a slot, has one marker. If two nodes write for the same slot, only one creates
//! the marker. No object is ever overwritten.
//!
//! ```text
//! write <file> under a unique name ─► read back, verify ─► create <slot>.kept if absent ─► delete old backups
//! ```
//! If a node crashes, its unfinished backup is deleted once the same slot or a later slot has a complete backup.

pub mod diagnosis;
mod inventory;
pub mod lookup;
mod names;
mod pipe;

use std::io;
use std::sync::Arc;

use futures::StreamExt;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload};
use reeve_storage::store::{Location, Reason, S3Settings, Store, StoreError};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use self::diagnosis::{Cause, Diagnosis};
pub use self::inventory::Inventory;
use self::names::ObjectNames;
use self::pipe::{ChannelReader, QUEUE_MAX, give};
use super::{BackupError, BackupSource, ChunkWriter, Header, VerifyReport, check, save};
use crate::keys::KeyProvider;
use reeve_consensus::mutant::Mutant;

const MARK_FORMAT: u32 = 1;
const MARK_BYTES_MAX: u64 = 64 << 10;

/// The start of a backup period, in milliseconds since 1970. Each slot has at most one complete backup. Automatic
/// backups (`backup.automatic`) have no fixed period, so the slot of an automatic backup can be any millisecond.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot(pub u64);

impl Slot {
    pub fn of(now_ms: u64, every_ms: u64) -> Slot {
        Slot(now_ms - now_ms % every_ms.max(1))
    }
}

/// The location of one cluster's backups.
#[derive(Clone)]
pub struct BackupStore {
    store: Store,
    names: ObjectNames,
    cluster_id: String,
}

/// The object that marks a backup as complete.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletionMarker {
    pub format: u32,
    pub cluster_id: String,
    pub file: String,
    pub bytes: u64,
    /// The backup's checksum, as `snapshot verify` prints it.
    pub sha256: String,
    pub revision: u64,
    pub saved_ms: u64,
    pub node: u64,
}

/// Which node's backup was marked complete for a slot.
#[derive(Debug, PartialEq, Eq)]
pub enum SlotOutcome {
    Ours(String),
    /// Another node finished first.
    Theirs,
}

/// Why an operation on the backup store failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupStoreError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("the backup task ended unexpectedly: {0}")]
    Ended(String),
}

impl From<object_store::Error> for BackupStoreError {
    fn from(error: object_store::Error) -> BackupStoreError {
        BackupStoreError::Store(StoreError::of_store(&error))
    }
}

impl BackupStoreError {
    /// The cause and description of this error, to show to the operator.
    pub fn diagnosis(&self) -> Diagnosis {
        let cause = match self {
            BackupStoreError::Store(error) => return error.clone().into(),
            BackupStoreError::Ended(_) => Cause::Store(Reason::Other),
            BackupStoreError::Backup(BackupError::Archive(_) | BackupError::Vault(_)) => Cause::Registry,
            BackupStoreError::Backup(BackupError::File { .. }) => Cause::Store(Reason::Folder),
            BackupStoreError::Backup(_) => Cause::Store(Reason::Damaged),
        };
        Diagnosis::new(cause, self.to_string())
    }
}

impl BackupStore {
    /// Opens the store at a URL. A missing folder is created, but a missing bucket is not.
    pub fn open(
        url: &str,
        s3: &S3Settings,
        cluster: &str,
        cluster_id: &str,
    ) -> Result<BackupStore, BackupStoreError> {
        let location = Location::parse(url).map_err(|why| StoreError::new(Reason::Settings, why))?;
        Ok(BackupStore::new(Store::open(&location, s3)?, cluster, cluster_id))
    }

    /// One cluster's backups in a store that is already open.
    pub fn new(store: Store, cluster: &str, cluster_id: &str) -> BackupStore {
        BackupStore { store, names: ObjectNames::new(cluster, cluster_id), cluster_id: cluster_id.to_owned() }
    }

    /// Writes a backup and verifies it. Then marks it complete, unless another node has already marked this slot.
    pub async fn keep(
        &self,
        root: Arc<dyn KeyProvider>,
        header: Header,
        slot: Slot,
        write: impl FnOnce(&mut dyn FnMut(BackupSource<'_>) -> Result<(), BackupError>) -> Result<(), BackupError>
        + Send
        + 'static,
    ) -> Result<SlotOutcome, BackupStoreError> {
        let name = self.names.file(slot, header.revision, header.node, rand::random());
        let file = self.store.path(&name);
        let written = self.write(&file, root, header.clone(), write).await;
        let report = match written {
            Ok(report) => report,
            Err(error) => {
                // Ignore an error in the cleanup: the original error matters more.
                let _ = self.store.objects().delete(&file).await;
                return match self.marked(slot).await {
                    Ok(Some(_)) => Ok(SlotOutcome::Theirs),
                    _ => Err(error),
                };
            }
        };
        let mark = CompletionMarker {
            format: MARK_FORMAT,
            cluster_id: self.cluster_id.clone(),
            file: name.clone(),
            bytes: report.bytes,
            sha256: report.sum,
            revision: header.revision,
            saved_ms: header.saved_ms,
            node: header.node,
        };
        // If `mark` fails, the marker may still have been created, so the file is kept. A later cleanup deletes the
        // file if no marker names it.
        match self.mark(slot, &mark).await? {
            true => Ok(SlotOutcome::Ours(name)),
            false => {
                self.store.objects().delete(&file).await?;
                Ok(SlotOutcome::Theirs)
            }
        }
    }

    /// Uploads a backup, then reads it back and verifies it.
    async fn write(
        &self,
        file: &Path,
        root: Arc<dyn KeyProvider>,
        header: Header,
        write: impl FnOnce(&mut dyn FnMut(BackupSource<'_>) -> Result<(), BackupError>) -> Result<(), BackupError>
        + Send
        + 'static,
    ) -> Result<VerifyReport, BackupStoreError> {
        let (send, mut pieces) = mpsc::channel(QUEUE_MAX);
        let (key, expected) = (root.clone(), header.clone());
        let writing = tokio::task::spawn_blocking(move || {
            let mut sum = [0; 32];
            write(&mut |copy| {
                sum = save(ChunkWriter::new(give(send.clone())), key.as_ref(), &header, copy)?;
                Ok(())
            })?;
            Ok::<_, BackupError>(sum)
        });
        let mut upload = self.store.upload(file.clone());
        let mut put = Ok(());
        while let Some(piece) = pieces.recv().await {
            put = upload.put(piece).await;
            if put.is_err() {
                break;
            }
        }
        // Closing the channel stops the writer, if it is still running.
        drop(pieces);
        let written = writing.await.map_err(|error| BackupStoreError::Ended(error.to_string()))?;
        let finished: Result<_, BackupStoreError> = match (put, written) {
            (Err(error), _) => Err(error.into()),
            (Ok(()), Err(error)) => Err(error.into()),
            (Ok(()), Ok(sum)) => upload.finish().await.map(|()| sum).map_err(BackupStoreError::from),
        };
        let sum = match finished {
            Ok(sum) => sum,
            Err(error) => {
                upload.abort().await;
                return Err(error);
            }
        };
        if Mutant::MarkUnread.is_injected() {
            return Ok(VerifyReport {
                bytes: 0,
                blocks: 0,
                sum: hex::encode(sum),
                root_key: String::new(),
                inside: None,
            });
        }
        let report = read(self.store.objects(), file, Some(root)).await?;
        let is_same = report.inside.as_ref().is_some_and(|inside| inside.header == expected)
            && report.sum == hex::encode(sum);
        match is_same {
            true => Ok(report),
            false => {
                Err(BackupError::Odd("the file read back differs from the one written".to_owned()).into())
            }
        }
    }

    /// Creates a slot's completion marker. Returns false if the slot is already marked for another backup.
    async fn mark(&self, slot: Slot, mark: &CompletionMarker) -> Result<bool, BackupStoreError> {
        let bytes = serde_json::to_vec(mark).map_err(|error| BackupStoreError::Ended(error.to_string()))?;
        let mode = match Mutant::OverwriteMark.is_injected() {
            true => PutMode::Overwrite,
            false => PutMode::Create,
        };
        let at = self.store.path(&self.names.mark(slot));
        let put = self.store.objects().put_opts(&at, PutPayload::from(bytes), PutOptions::from(mode));
        let Err(error) = put.await else {
            return Ok(true);
        };
        // The marker may exist despite the error. Another node may have created it, or this node's request may have
        // succeeded although the response was lost.
        match self.marked(slot).await? {
            Some(found) => Ok(found == *mark),
            None => Err(error.into()),
        }
    }

    async fn marked(&self, slot: Slot) -> Result<Option<CompletionMarker>, BackupStoreError> {
        let at = self.store.path(&self.names.mark(slot));
        read_mark(self.store.objects(), &at).await
    }
}

async fn read_mark(store: &dyn ObjectStore, at: &Path) -> Result<Option<CompletionMarker>, BackupStoreError> {
    let found = match store.get(at).await {
        Err(object_store::Error::NotFound { .. }) => return Ok(None),
        found => found?,
    };
    let odd = |why: String| {
        StoreError::new(Reason::Damaged, format!("{at} is not a valid completion marker: {why}"))
    };
    if found.meta.size > MARK_BYTES_MAX {
        return Err(odd(format!("it is {} bytes long", found.meta.size)).into());
    }
    let bytes = found.bytes().await?;
    let mark: CompletionMarker = serde_json::from_slice(&bytes).map_err(|error| odd(error.to_string()))?;
    if mark.format != MARK_FORMAT {
        let what = format!("{at} has format {}; use a newer reeve-registry", mark.format);
        return Err(StoreError::new(Reason::Damaged, what).into());
    }
    Ok(Some(mark))
}

/// Streams a file from the store, and verifies it.
async fn read(
    store: &dyn ObjectStore,
    path: &Path,
    root: Option<Arc<dyn KeyProvider>>,
) -> Result<VerifyReport, BackupStoreError> {
    let mut stream = store.get(path).await?.into_stream();
    let (send, receive) = mpsc::channel(QUEUE_MAX);
    let reading = tokio::task::spawn_blocking(move || {
        let root = root.as_deref();
        check(ChannelReader::new(receive), root, &mut |_| Ok(()))
    });
    let mut failure = None;
    while let Some(piece) = stream.next().await {
        let piece = piece.map_err(|error| {
            let seen = StoreError::of_store(&error);
            failure = Some(seen.clone());
            io::Error::other(seen)
        });
        // The reader may have stopped early. It then returns its own error.
        if send.send(piece).await.is_err() || failure.is_some() {
            break;
        }
    }
    drop(send);
    let read = reading.await.map_err(|error| BackupStoreError::Ended(error.to_string()))?;
    match failure {
        Some(failure) => Err(failure.into()),
        None => Ok(read?.0),
    }
}
