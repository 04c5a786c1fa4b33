//! Hands batches to the sink in order, once no failover can undo them, and advances the position after each.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use reeve_proto::v1::StreamState;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use super::envelope::{self, Batch, EventId};
use super::sink::{Payload, Sink};
use super::stream::Stream;
use super::{Stop, slots};
use crate::backoff::Backoff;
use crate::postgres::Error;

const RETRY_FIRST: Duration = Duration::from_millis(100);
const RETRY_LONGEST: Duration = Duration::from_secs(10);
/// A sink that fails for this long no longer keeps a snapshot or a replication session open.
const DISCONNECT_AFTER: Duration = Duration::from_secs(30);

pub(super) struct Delivery<'a> {
    stream: &'a Stream,
    sink: Sink,
    last_stored: EventId,
    /// What the sink failed to store when the session was given up.
    held: Option<Payload>,
    /// The latest transaction that was found safe before its end was known.
    checked: Option<u64>,
    /// The position at which an error in the data stopped the stream. It is shown until the stream gets further.
    stuck_at: u64,
    position: watch::Sender<u64>,
}

impl<'a> Delivery<'a> {
    pub(super) fn new(stream: &'a Stream, sink: Sink) -> Delivery<'a> {
        Delivery {
            stream,
            sink,
            last_stored: EventId::default(),
            held: None,
            checked: None,
            stuck_at: 0,
            position: watch::Sender::new(0),
        }
    }

    pub(super) fn last_stored(&self) -> EventId {
        self.last_stored
    }

    /// Changes when the sink has stored all WAL before a new LSN.
    pub(super) fn watch_position(&self) -> watch::Receiver<u64> {
        self.position.subscribe()
    }

    /// Sends what `read` queues, until that has ended and the queue is empty. A dead sink cancels `read`.
    pub(super) async fn pump<T>(
        &mut self,
        queue: mpsc::Receiver<Batch>,
        read: impl Future<Output = Result<T, Stop>>,
    ) -> Result<T, Stop> {
        let mut sending = pin!(self.send_all(queue));
        let read = tokio::select! {
            Err(error) = &mut sending => return Err(error.into()),
            // The queue closes only when this ends, so `sending` has not.
            read = read => read,
        };
        sending.await?;
        read
    }

    /// After a session has ended with `error`: waits until a dead sink stores what it refused, without any session in
    /// PostgreSQL. Returns whether it was the sink that had failed.
    pub(super) async fn recover(&mut self, error: &Error) -> bool {
        let Some(payload) = self.held.take() else {
            if error.is_permanent() {
                self.stuck_at = self.stream.progress.position();
            }
            return false;
        };
        while self.store(&payload).await.is_err() {
            sleep(RETRY_LONGEST).await;
            self.stream.context.continuity.wait_until_safe(0).await;
        }
        true
    }

    async fn send_all(&mut self, mut queue: mpsc::Receiver<Batch>) -> Result<(), Error> {
        while let Some(batch) = queue.recv().await {
            self.send(batch).await?;
        }
        Ok(())
    }

    async fn send(&mut self, mut batch: Batch) -> Result<(), Error> {
        let stream = self.stream;
        let (progress, continuity) = (&stream.progress, &stream.context.continuity);
        let is_following = progress.position() > 0;
        if is_following {
            let since = batch.oldest.unwrap_or_else(envelope::now);
            let mut achieved = progress.lock();
            achieved.waiting_since = Some(achieved.waiting_since.map_or(since, |known| known.min(since)));
        }
        // A standby can have a part of a commit record. All that PostgreSQL has decoded was flushed, though.
        let mut needed = batch.position;
        if batch.unfinished.is_some() && batch.unfinished != self.checked {
            needed = needed.max(slots::flushed_lsn(stream.host()).await?);
        }
        continuity.wait_until_safe(needed).await;
        self.checked = batch.unfinished.or(self.checked);

        if !batch.events.is_empty() {
            batch.body.push(b']');
            let payload = Payload {
                body: Bytes::from(batch.body),
                events: batch.events,
            };
            if let Err(error) = self.store(&payload).await {
                self.held = Some(payload);
                return Err(error);
            }
        }
        let position = progress.position().max(batch.position);
        if position == 0 {
            progress.set(StreamState::Snapshot, None);
        } else if position > self.stuck_at || batch.oldest.is_some() {
            progress.set(StreamState::Streaming, None);
        } else {
            return Ok(());
        }
        let mut achieved = progress.lock();
        (achieved.report.position, achieved.waiting_since) = (position, None);
        if batch.position > 0 {
            self.position.send_replace(position);
        }
        Ok(())
    }

    /// Tries for [`DISCONNECT_AFTER`].
    async fn store(&mut self, payload: &Payload) -> Result<(), Error> {
        let stream = self.stream;
        let (began, mut backoff) = (Instant::now(), Backoff::between(RETRY_FIRST, RETRY_LONGEST));
        while let Err(error) = self.sink.store(&stream.origin, payload).await {
            stream.progress.set(StreamState::Failing, Some(&error));
            if began.elapsed() >= DISCONNECT_AFTER {
                return Err(error);
            }
            sleep(backoff.note(Instant::now())).await;
            // Only while this member is still the primary.
            stream.context.continuity.wait_until_safe(0).await;
        }
        self.last_stored = payload.events.last().map_or(self.last_stored, |(id, _)| *id);
        Ok(())
    }
}
