//! Sends a change stream's batches to the sink in order. A batch is sent only when a failover can no longer undo its
//! changes. The stream's position advances after each batch.

use std::pin::pin;
use std::time::Duration;

use reeve_database::Error;
use reeve_database::cdc::envelope::{self, Batch, EditStage, EventId, Payload};
use reeve_database::cdc::{Stop, slots};
use reeve_proto::backoff::Backoff;
use reeve_proto::v1::StreamState;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::sink::Sink;
use super::stream::Stream;

const RETRY_FIRST: Duration = Duration::from_millis(100);
const RETRY_LONGEST: Duration = Duration::from_secs(10);
/// If the sink fails for this long, the snapshot or replication session is closed.
const DISCONNECT_AFTER: Duration = Duration::from_secs(30);

pub(super) struct Delivery<'a> {
    stream: &'a Stream,
    sink: Sink,
    last_stored: EventId,
    /// The earliest time for the next request, after a backoff or the sink's `Retry-After`.
    not_before: Instant,
    /// The payload that the sink had not stored when the session was closed.
    held: Option<Payload>,
    /// A large transaction is split across batches. This is the LSN of the latest such transaction that is known to be
    /// safe from a failover. The check is skipped for that transaction's later batches.
    checked: Option<u64>,
    /// The position at which a permanent error stopped the stream. The error is reported until the stream gets past
    /// this position.
    stuck_at: u64,
    position: watch::Sender<u64>,
}

impl<'a> Delivery<'a> {
    pub(super) fn new(stream: &'a Stream, sink: Sink) -> Delivery<'a> {
        Delivery {
            stream,
            sink,
            last_stored: EventId::default(),
            not_before: Instant::now(),
            held: None,
            checked: None,
            stuck_at: 0,
            position: watch::Sender::new(0),
        }
    }

    pub(super) fn last_stored(&self) -> EventId {
        self.last_stored
    }

    /// The LSN up to which the sink has stored all changes.
    pub(super) fn watch_position(&self) -> watch::Receiver<u64> {
        self.position.subscribe()
    }

    /// Sends the batches that `read` puts in `queue`, until `read` has ended and the queue is empty. If the sink keeps
    /// failing, `read` is cancelled.
    pub(super) async fn pump<T>(
        &mut self,
        queue: mpsc::Receiver<Batch>,
        read: impl Future<Output = Result<T, Stop>>,
    ) -> Result<T, Stop> {
        let mut sending = pin!(self.send_all(queue));
        let read = tokio::select! {
            Err(error) = &mut sending => return Err(error.into()),
            // The queue closes only when `read` ends, so `sending` cannot have finished yet.
            read = read => read,
        };
        sending.await?;
        read
    }

    /// Call this after a PostgreSQL session has ended with `error`. If the sink caused the error, retries the held
    /// payload until the sink has stored it, and returns true. No PostgreSQL session is open during these retries.
    pub(super) async fn recover(&mut self, error: &Error) -> bool {
        let Some(payload) = self.held.take() else {
            if error.is_permanent() {
                self.stuck_at = self.stream.progress.position();
            }
            return false;
        };
        self.store_whenever(&payload).await;
        true
    }

    /// Retries until the sink has stored the payload.
    pub(super) async fn store_whenever(&mut self, payload: &Payload) {
        while self.store(payload).await.is_err() {
            sleep(RETRY_LONGEST).await;
        }
    }

    async fn send_all(&mut self, mut queue: mpsc::Receiver<Batch>) -> Result<(), Error> {
        while let Some(batch) = queue.recv().await {
            self.send(batch).await?;
        }
        Ok(())
    }

    async fn send(&mut self, batch: Batch) -> Result<(), Error> {
        let stream = self.stream;
        let (progress, continuity) = (&stream.progress, &stream.context.continuity);
        let is_following = progress.position() > 0;
        if is_following {
            let since = batch.oldest.unwrap_or_else(envelope::now);
            let mut achieved = progress.lock();
            achieved.waiting_since = Some(achieved.waiting_since.map_or(since, |known| known.min(since)));
        }
        // A transaction is safe from a failover only once a standby has its entire commit record. If the batch ends
        // in the middle of a transaction, the end LSN of the commit record is not known yet. But PostgreSQL decodes
        // only flushed WAL, so the record ends at or before the current flush position. Wait until that position is
        // safe.
        let mut needed = batch.position;
        if batch.unfinished.is_some() && batch.unfinished != self.checked {
            needed = needed.max(slots::flushed_lsn(stream.server()).await?);
        }
        let standbys = || async {
            "a standby to store the changes, since a failover could undo them; see `reeve group ls`"
                .to_owned()
        };
        progress.waiting_for(standbys, continuity.wait_until_safe(needed)).await;
        self.checked = batch.unfinished.or(self.checked);
        stream.note_sent(0, needed);

        let (has_events, has_position, edit) = (!batch.events.is_empty(), batch.position > 0, batch.edit);
        let position = progress.position().max(batch.held_at.unwrap_or(batch.position));
        if has_events {
            let payload = batch.into_payload();
            if let Err(error) = self.store(&payload).await {
                self.held = Some(payload);
                return Err(error);
            }
        }
        if position == 0 {
            progress.set(StreamState::Snapshot, None);
        } else if position > self.stuck_at || has_events {
            progress.set(StreamState::Streaming, None);
        } else {
            return Ok(());
        }
        stream.note_sent(position, 0);
        let mut achieved = progress.lock();
        (achieved.report.position, achieved.waiting_since) = (position, None);
        achieved.delivered = Some(Instant::now());
        if edit >= EditStage::Announced {
            achieved.announced_edit = stream.order.edit;
        }
        if edit == EditStage::Applied {
            achieved.report.applied_edit = stream.order.edit;
        }
        if has_position {
            self.position.send_replace(position);
        }
        Ok(())
    }

    /// Sends a payload, and retries for up to [`DISCONNECT_AFTER`].
    async fn store(&mut self, payload: &Payload) -> Result<(), Error> {
        let (stream, progress) = (self.stream, &self.stream.progress);
        let mut backoff = Backoff::between(RETRY_FIRST, RETRY_LONGEST);
        let mut first_try = None;
        loop {
            if self.not_before > Instant::now() {
                sleep_until(self.not_before).await;
            }
            // Send only while this member is still the primary.
            stream.context.continuity.wait_until_safe(0).await;
            if let Some(sink) = progress.lock().new_sink.take() {
                self.sink = sink;
            }
            let began = *first_try.get_or_insert_with(Instant::now);
            let sink = || async { "the sink to acknowledge a batch".to_owned() };
            let stored = progress.waiting_for(sink, self.sink.store(&stream.origin, payload));
            let Err(error) = stored.await else {
                self.last_stored = payload.events.last().map_or(self.last_stored, |(id, _)| *id);
                return Ok(());
            };
            progress.set(StreamState::Failing, Some(&error));
            let now = Instant::now();
            self.not_before = now + backoff.note(now).max(self.sink.retry_after().unwrap_or_default());
            if self.not_before - began >= DISCONNECT_AFTER {
                return Err(error);
            }
        }
    }
}
