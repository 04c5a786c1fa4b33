//! Sends tables again after a schema change or an edit of the stream, while the stream continues. Such a resend takes
//! a snapshot of the tables, and then reads their later changes from a temporary slot. The `outdated` module merges
//! the snapshot and the changes into the stream.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::ready;
use std::pin::pin;
use std::time::Duration;

use futures::future::BoxFuture;
use reeve_database::Error;
use reeve_database::cdc::changes::{Catalog, Changes};
use reeve_database::cdc::envelope::Batch;
use reeve_database::cdc::polling::{self, Poller};
use reeve_database::cdc::{RESEND_SUFFIX, Stop};
use reeve_proto::backoff::Backoff;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use super::snapshot;
use super::stream::Stream;

/// The delay before a resend starts. Waiting helps because a migration's next statement often changes the same table
/// again.
const DELAY: Duration = Duration::from_millis(300);
const RETRY_FIRST: Duration = Duration::from_millis(500);
const RETRY_LONGEST: Duration = Duration::from_secs(60);

/// Runs one resend at a time. Dropping the `Resender` closes the resend's sessions, and PostgreSQL then drops the
/// temporary slot.
pub(super) struct Resender<'a> {
    stream: &'a Stream,
    running: Option<Running<'a>>,
    /// When the next resend starts.
    due: Option<Instant>,
    backoff: Backoff,
}

struct Running<'a> {
    work: BoxFuture<'a, Result<Infallible, Stop>>,
    pieces: mpsc::Receiver<Batch>,
}

/// The event that [`Resender::next`] returns.
pub(super) enum ResendEvent {
    Due,
    Piece(Batch),
    Stopped(Stop),
}

impl<'a> Resender<'a> {
    pub(super) fn new(stream: &'a Stream) -> Resender<'a> {
        Resender { stream, running: None, due: None, backoff: Backoff::between(RETRY_FIRST, RETRY_LONGEST) }
    }

    /// Stops the current resend if it is complete or cancelled. Starts the next resend if it is due.
    pub(super) fn steer(&mut self, changes: &mut Changes<'_>) {
        if changes.outdated.is_resending() {
            return;
        }
        self.running = None;
        if !changes.outdated.needs_resend() {
            self.due = None;
            self.backoff.reset();
            self.stream.progress.lock().resend_error = None;
        } else if *self.due.get_or_insert_with(|| Instant::now() + DELAY) <= Instant::now() {
            self.due = None;
            match changes.outdated.begin_resend(&changes.catalog.tables) {
                Ok(tables) => {
                    info!(tables = tables.len(), "sending tables again");
                    let (sender, pieces) = mpsc::channel(1);
                    let work = Box::pin(read(self.stream, tables, sender));
                    self.running = Some(Running { work, pieces });
                }
                Err(error) => self.retry_later(error),
            }
        }
    }

    /// Drives the resend until its next event. Cancel-safe.
    pub(super) async fn next(&mut self, wants_piece: bool) -> ResendEvent {
        match (&mut self.running, self.due) {
            (Some(Running { work, pieces }), _) => tokio::select! {
                biased;
                Err(stop) = work => ResendEvent::Stopped(stop),
                Some(piece) = pieces.recv(), if wants_piece => ResendEvent::Piece(piece),
            },
            (None, Some(due)) => {
                sleep_until(due).await;
                ResendEvent::Due
            }
            (None, None) => std::future::pending().await,
        }
    }

    /// Keeps driving the resend while `other` runs, because `other` may wait for a lock that the resend holds.
    pub(super) async fn during<T>(&mut self, other: impl Future<Output = T>) -> T {
        let mut other = pin!(other);
        if let Some(running) = &mut self.running {
            let ended = tokio::select! {
                done = &mut other => return done,
                ended = &mut running.work => ended,
            };
            running.work = Box::pin(ready(ended));
        }
        other.await
    }

    /// Handles an event. A failed resend is retried later, and does not stop the other tables.
    pub(super) fn take(&mut self, news: ResendEvent, changes: &mut Changes<'_>) -> Result<(), Stop> {
        match news {
            ResendEvent::Due => {}
            ResendEvent::Piece(piece) => {
                // A new batch shows that the resend is making progress, so clear a transient error. Keep a permanent
                // error, because it may occur again later in the same table.
                let mut achieved = self.stream.progress.lock();
                achieved.resend_error.take_if(|error| !error.is_permanent());
                changes.outdated.add_piece(piece);
            }
            ResendEvent::Stopped(Stop::Failed(error)) => {
                self.running = None;
                changes.outdated.cancel_resend();
                self.retry_later(error);
            }
            ResendEvent::Stopped(stop) => return Err(stop),
        }
        Ok(())
    }

    fn retry_later(&mut self, error: Error) {
        warn!(%error, "cannot send a table again; the agent keeps trying");
        self.stream.progress.lock().resend_error = Some(error);
        self.due = Some(Instant::now() + self.backoff.note(Instant::now()));
    }
}

async fn read(
    stream: &Stream,
    reasons: BTreeMap<u32, String>,
    pieces: mpsc::Sender<Batch>,
) -> Result<Infallible, Stop> {
    let slot = format!("{}{RESEND_SUFFIX}", stream.slot);
    let (mut connection, lsn, tables) = snapshot::read_again(stream, &slot, &reasons, pieces.clone()).await?;
    connection.start(&slot, lsn).await?;
    let catalog = Catalog {
        tables: tables.into_iter().map(|table| (table.id, table)).collect(),
        is_polled: polling::is_used(stream.server()),
        ..Catalog::default()
    };
    let mut changes = Changes::of_resend(&stream.origin, &stream.selection, catalog);
    let mut poller = Poller::new(stream.server(), stream.database());
    loop {
        changes.read(&mut connection)?;
        if changes.needs_journal().is_some() {
            poller.answer(&mut changes).await?;
            continue;
        }
        let needs_bytes = changes.wants_more();
        if changes.has_events() || changes.has_position() {
            // `send` fails only if the receiver was dropped, and in that case this future is being dropped too.
            let _ = pieces.send(changes.take_batch()).await;
        }
        if needs_bytes {
            connection.read().await?;
        }
    }
}
