//! Receives a snapshot from the leader. An interrupted transfer resumes where it stopped.
//!
//! ```text
//! leader asks for the offset ─► sends blocks from there ─► checksum is verified ─► complete file
//!        ▲                            │
//!        └─ received part is kept ◄───┘ interrupted
//! ```
//! A node keeps at most one partial snapshot. A transfer can be resumed only by the same sender, and only with the
//! same file. A new transfer cancels the running transfer.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex as Lock;
use reeve_proto::internal::v1 as wire;
use sha2::{Digest, Sha256};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

use super::{SnapshotFile, SnapshotStore, Writer};
use crate::runtime;
use crate::runtime::time;
use crate::types::SnapshotMeta;

/// A transfer is abandoned after this long without a message.
const STILL_MAX: Duration = Duration::from_secs(60);
/// How long the received part of an interrupted transfer is kept.
const KEPT_MAX: Duration = Duration::from_secs(600);

/// Identifies a transfer by its sender, the file's checksum, and the snapshot's metadata.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TransferId {
    pub(crate) from: u64,
    /// The checksum, which identifies the file.
    pub(crate) id: Bytes,
    pub(crate) meta: SnapshotMeta,
}

/// Receives one snapshot at a time.
/// A partly received snapshot is kept in `slot`, which all clones of the receiver share.
#[derive(Clone, Default)]
pub(crate) struct SnapshotReceiver {
    slot: Arc<Mutex<Option<PartialSnapshot>>>,
    /// Cancels the most recent transfer.
    current_transfer: Arc<Lock<CancellationToken>>,
    put_down: Arc<AtomicU64>,
}

/// A partly received snapshot.
struct PartialSnapshot {
    which: TransferId,
    writer: Writer,
    sum: Sha256,
    offset: u64,
    number: u64,
}

impl PartialSnapshot {
    async fn begin(store: &SnapshotStore, which: TransferId) -> io::Result<PartialSnapshot> {
        let (store, meta) = (store.clone(), which.meta.clone());
        let writer = runtime::spawn_blocking(move || store.writer(&meta)).await;
        Ok(PartialSnapshot {
            which,
            writer: writer.map_err(io::Error::other)??,
            sum: Sha256::new(),
            offset: 0,
            number: 0,
        })
    }

    async fn take(mut self, block: Bytes) -> io::Result<PartialSnapshot> {
        let written = runtime::spawn_blocking(move || {
            self.sum.update(&block);
            self.writer.write_all(&block)?;
            self.offset += block.len() as u64;
            Ok(self)
        });
        written.await.map_err(io::Error::other)?
    }
}

/// Exclusive access to the slot.
struct SlotGuard {
    slot: OwnedMutexGuard<Option<PartialSnapshot>>,
    /// Cancelled when another transfer wants the slot.
    is_over: CancellationToken,
}

impl SnapshotReceiver {
    /// How many bytes of this snapshot have been received. Cancels any running transfer.
    pub(crate) async fn offset(&self, which: &TransferId) -> u64 {
        let guard = self.acquire_slot().await;
        let half = guard.slot.as_ref().filter(|half| half.which == *which);
        half.map_or(0, |half| half.offset)
    }

    /// Receives a snapshot from `offset` on, verifies its checksum, and returns the complete file.
    pub(crate) async fn receive(
        &self,
        store: &SnapshotStore,
        which: TransferId,
        offset: u64,
        mut inbound: Streaming<wire::InstallSnapshotRequest>,
    ) -> Result<SnapshotFile, Status> {
        let mut guard = self.acquire_slot().await;
        let kept = guard.slot.take();
        let kept = kept.filter(|half| half.which == which && half.offset == offset && offset > 0);
        let mut half = match kept {
            Some(half) => half,
            None if offset == 0 => PartialSnapshot::begin(store, which).await.map_err(failed)?,
            None => {
                return Err(Status::failed_precondition(
                    "this node does not have the snapshot up to that offset; restart at 0",
                ));
            }
        };
        let sum = loop {
            let message = match next(&guard, &mut inbound).await {
                Ok(message) => message,
                Err(cut) => {
                    self.put_down(&mut guard, half);
                    return Err(cut);
                }
            };
            if message.offset != half.offset {
                return Err(Status::invalid_argument("a block of the snapshot is missing"));
            }
            if !message.sha256.is_empty() {
                break message.sha256;
            }
            half = half.take(message.block).await.map_err(failed)?;
        };
        if half.sum.finalize().as_slice() != sum.as_ref() {
            return Err(Status::data_loss("the snapshot was corrupted in transit"));
        }
        let file = runtime::spawn_blocking(move || half.writer.finish()).await;
        file.map_err(failed)?.map_err(failed)
    }

    /// Whether a transfer is under way.
    #[cfg(test)]
    pub(crate) fn is_busy(&self) -> bool {
        self.slot.try_lock().is_err()
    }

    async fn acquire_slot(&self) -> SlotGuard {
        let is_over = CancellationToken::new();
        std::mem::replace(&mut *self.current_transfer.lock(), is_over.clone()).cancel();
        SlotGuard { slot: self.slot.clone().lock_owned().await, is_over }
    }

    /// Keeps the received part for `KEPT_MAX`, so that the transfer can resume.
    fn put_down(&self, guard: &mut SlotGuard, mut half: PartialSnapshot) {
        half.number = self.put_down.fetch_add(1, Ordering::Relaxed);
        tracing::info!(
            offset = half.offset,
            "a snapshot transfer was interrupted; keeping the part received"
        );
        runtime::spawn(forget(Arc::downgrade(&self.slot), half.number));
        *guard.slot = Some(half);
    }
}

/// Discards a partial snapshot if its transfer has not resumed in time.
async fn forget(slot: Weak<Mutex<Option<PartialSnapshot>>>, number: u64) {
    time::sleep(KEPT_MAX).await;
    let Some(slot) = slot.upgrade() else { return };
    let mut slot = slot.lock().await;
    if slot.as_ref().is_some_and(|half| half.number == number) {
        *slot = None;
    }
}

/// The next message, or the reason why the transfer was interrupted.
async fn next(
    guard: &SlotGuard,
    inbound: &mut Streaming<wire::InstallSnapshotRequest>,
) -> Result<wire::InstallSnapshotRequest, Status> {
    tokio::select! {
        biased;
        () = guard.is_over.cancelled() => Err(Status::aborted("another transfer of a snapshot has begun")),
        message = time::timeout(STILL_MAX, inbound.message()) => match message {
            Ok(message) => message?.ok_or_else(|| Status::invalid_argument("the snapshot is cut off")),
            Err(_) => Err(Status::deadline_exceeded("the snapshot's sender stopped responding")),
        },
    }
}

fn failed(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}
