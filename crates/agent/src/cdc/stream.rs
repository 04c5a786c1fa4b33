//! The task that runs one change stream. It checks the tables, sends a snapshot if the stream has no WAL position yet,
//! and then sends the changes from the replication slot.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use reeve_database::cdc::changes::{Catalog, Changes};
use reeve_database::cdc::connection::Connection;
use reeve_database::cdc::envelope::{self, Batch, Origin};
use reeve_database::cdc::outdated::Edit;
use reeve_database::cdc::polling::{self, Poller};
use reeve_database::cdc::selection::Selection;
use reeve_database::cdc::slots::{self, STREAMS_MAX};
use reeve_database::cdc::{RESEND_SUFFIX, Stop, objects};
use reeve_database::{Error, Server};
use reeve_host::streams::FirstSnapshot;
use reeve_proto::backoff::Backoff;
use reeve_proto::v1::{StreamOrder, StreamRules, StreamState};
use serde_json::json;
use sqlx::PgConnection;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{info, warn};

use super::delivery::Delivery;
use super::progress::Progress;
use super::resend::Resender;
use super::runner::{Context, Rules};
use super::sink::Sink;
use super::timeline::Start;
use super::{continuity, snapshot};

const RETRY_FIRST: Duration = Duration::from_millis(250);
/// The longest pause between attempts. It is long, because each attempt decodes the slot's WAL again.
const RETRY_LONGEST: Duration = Duration::from_secs(60);
/// The backoff is reset after an attempt that lasted this long.
const RECOVERED_AFTER: Duration = Duration::from_secs(300);
/// The poll interval while the task waits for PostgreSQL to restart, or for a database to accept connections.
const POLL: Duration = Duration::from_secs(1);
/// How often the stream confirms its WAL position when there are no events to send.
const IDLE_EVERY: Duration = Duration::from_millis(50);
const INTERRUPTED: &str = "the snapshot was interrupted";

const TYPES: &str = "SELECT oid::bigint, format_type(CASE typtype WHEN 'd' THEN typbasetype ELSE oid END, NULL) \
    FROM pg_type WHERE typrelid = 0";

/// The parts of a stream that stay the same while its task runs.
pub(super) struct Stream {
    pub context: Arc<Context>,
    pub order: StreamOrder,
    pub slot: String,
    pub origin: Origin,
    pub selection: Selection,
    /// The table and masking rules from before the latest edit of the stream. Until that edit is applied, the sink may
    /// still hold rows that were sent under these earlier rules.
    earlier: Vec<Selection>,
    database: String,
    pub progress: Progress,
}

/// Runs the stream. Returns only when the stream needs new instructions (a new `StreamOrder`) from the registry.
pub(super) async fn run(
    context: Arc<Context>,
    order: StreamOrder,
    rules: Arc<Rules>,
    allowed_hosts: Vec<String>,
    progress: Progress,
) {
    let prepare = || {
        let select = |rules: &StreamRules| Selection::new(rules, &order.mask_key);
        let database = context.hosting.server().database_of(&order.tenant_id);
        let stream = Stream {
            context: context.clone(),
            order: order.clone(),
            slot: slots::name(&order),
            origin: Origin::new(&order, &database),
            database,
            selection: select(&rules.current)?,
            earlier: rules.earlier.iter().map(select).collect::<Result<_, _>>()?,
            progress: progress.clone(),
        };
        Ok::<_, Error>((stream, Sink::new(&order, &allowed_hosts)?))
    };
    match prepare() {
        Ok((stream, sink)) if order.end_reason.is_empty() => stream.run(Delivery::new(&stream, sink)).await,
        Ok((stream, sink)) => stream.end(Delivery::new(&stream, sink)).await,
        Err(error) => progress.set(StreamState::Failing, Some(&error)),
    }
}

/// Reports whether the tenant's tables can be streamed with the rules of a proposed edit.
pub(super) async fn check_proposal(
    context: Arc<Context>,
    order: StreamOrder,
    rules: Arc<Rules>,
    progress: Progress,
) {
    let server = context.hosting.server();
    let database = server.database_of(&order.tenant_id);
    let describe = || async { objects::describe(server, &mut server.control(&database).await?).await };
    let tables = loop {
        match describe().await {
            Ok(tables) => break tables,
            Err(error) => {
                warn!(stream = order.stream_id, %error, "cannot check the tables of an edited stream yet")
            }
        }
        sleep(POLL).await;
    };
    let checked = rules.proposed.iter().try_for_each(|proposed| {
        let current = Selection::new(&rules.current, &order.mask_key).ok();
        Selection::new(proposed, &order.mask_key)?.check(&tables, current.as_ref())
    });
    let mut achieved = progress.lock();
    achieved.report.checked_proposal = order.proposal;
    achieved.report.proposal_error = checked.err().map(|error| error.to_string()).unwrap_or_default();
    context.news.notify_one();
}

impl Stream {
    pub(super) fn server(&self) -> &Server {
        self.context.hosting.server()
    }

    /// Records that the sink has all WAL before `stored`, and may receive WAL up to `at_most`.
    pub(super) fn note_sent(&self, stored: u64, at_most: u64) {
        let continuity = &self.context.continuity;
        if let Some(timelines) = continuity.timelines() {
            timelines.advance(&self.slot, continuity.epoch(), stored, at_most);
        }
    }

    pub(super) fn start<'a>(
        &'a self,
        session: &'a mut PgConnection,
        connection: &'a mut Connection,
    ) -> Start<'a> {
        Start {
            server: self.server(),
            session,
            connection,
            slot: &self.slot,
            epoch: self.context.continuity.epoch(),
        }
    }

    pub(super) fn database(&self) -> &str {
        &self.database
    }

    async fn run(&self, mut delivery: Delivery<'_>) {
        let mut backoff = Backoff::between(RETRY_FIRST, RETRY_LONGEST);
        let mut has_begun = false;
        loop {
            let began = Instant::now();
            let first = self.context.hosting.streams().first_snapshots.lock().remove(&self.slot);
            let is_first = first.is_some();
            let Err(mut stop) = self.attempt(&mut delivery, &mut has_begun, first).await;
            // A later snapshot lacks the rows that the new tenant has deleted since, so the sink must get a gap event.
            if is_first
                && self.progress.position() == 0
                && let Stop::Refused(error) | Stop::Failed(error) = &stop
            {
                warn!(%error, "the first snapshot of a new tenant has failed");
                stop = Stop::Gap(INTERRUPTED.to_owned());
            }
            let (state, error) = match stop {
                Stop::Gap(why) => {
                    info!(why, "the stream has a gap, and will send a new snapshot");
                    self.progress.lock().report.gap = why;
                    return self.context.news.notify_one();
                }
                Stop::AwaitingRestart => {
                    self.progress.set(StreamState::AwaitingRestart, None);
                    sleep(POLL).await;
                    continue;
                }
                Stop::Refused(error) => (StreamState::Refused, error),
                Stop::Failed(error) => (StreamState::Failing, error),
            };
            warn!(%error, "the stream has stopped; the agent keeps trying");
            self.progress.set(state, Some(&error));
            if has_begun && self.progress.position() == 0 {
                // The next attempt restarts the unfinished snapshot with a new slot. Drop the current slot, so that
                // it does not retain WAL in the meantime. If the drop fails, the next attempt repeats the drop and
                // reports any error.
                let _ = self.context.drop_slot(&self.slot).await;
            }
            if delivery.recover(&error).await || began.elapsed() >= RECOVERED_AFTER {
                backoff.reset();
            }
            sleep(backoff.note(Instant::now())).await;
        }
    }

    /// Sends the last event of a stream whose tenant is gone. The event has the same ID in every attempt.
    async fn end(&self, mut delivery: Delivery<'_>) {
        let (commit, mut batch) = (self.origin.commit(0, envelope::now(), None), Batch::default());
        batch.announce(&commit, 0, "end", &json!({"reason": self.order.end_reason}));
        delivery.store_whenever(&batch.into_payload()).await;
        self.progress.lock().report.ended = true;
        self.context.news.notify_one();
    }

    /// Runs the stream until something stops it. `has_begun` records whether this task has begun a snapshot in the
    /// stream's current generation.
    async fn attempt(
        &self,
        delivery: &mut Delivery<'_>,
        has_begun: &mut bool,
        first: Option<Arc<FirstSnapshot>>,
    ) -> Result<Infallible, Stop> {
        let server = self.server();
        // An agent that runs the server itself can restart the server with the settings that streams need.
        let is_configurable = self.context.hosting.own().is_some();
        let is_accepted = self.progress.lock().report.accepted;
        if !is_accepted {
            // The check counts free slots, and a stream with a first snapshot has taken one already.
            if !is_configurable && first.is_none() {
                let refused = |error: Error| match error.is_permanent() {
                    true => Stop::Refused(error),
                    false => Stop::Failed(error),
                };
                slots::check_server(server).await.map_err(refused)?;
            }
            let tables = objects::describe(server, &mut server.control(self.database()).await?).await?;
            self.selection.check(&tables, None).map_err(Stop::Refused)?;
            self.progress.lock().report.accepted = true;
        }
        if !slots::is_logical(server).await? {
            if !is_configurable {
                slots::check_server(server).await?;
            }
            return Err(Stop::AwaitingRestart);
        }
        if self.progress.position() == 0 {
            let has_slot = slots::list(server).await?.iter().any(|slot| slot.name == self.slot);
            if !*has_begun && has_slot != first.is_some() {
                return Err(Stop::Gap(INTERRUPTED.to_owned()));
            }
            *has_begun = true;
            self.send_snapshot(delivery, first).await?;
        }
        self.follow(delivery).await
    }

    async fn send_snapshot(
        &self,
        delivery: &mut Delivery<'_>,
        first: Option<Arc<FirstSnapshot>>,
    ) -> Result<(), Stop> {
        self.progress.set(StreamState::Snapshot, None);
        if first.is_none() {
            self.context.drop_slot(&self.slot).await?;
            if slots::list(self.server()).await?.len() >= STREAMS_MAX {
                let why = format!("the server has {STREAMS_MAX} streams already; remove one");
                return Err(Error::retry("STREAMS", why).into());
            }
        }
        let (batches, queue) = mpsc::channel(1);
        delivery.pump(queue, snapshot::read(self, first, batches)).await?;
        self.context.news.notify_one();
        Ok(())
    }

    async fn follow(&self, delivery: &mut Delivery<'_>) -> Result<Infallible, Stop> {
        let (server, position) = (self.server(), self.progress.position());
        // An earlier attempt's session may still hold the slot.
        slots::release(server, &self.slot).await?;
        slots::release(server, &format!("{}{RESEND_SUFFIX}", self.slot)).await?;
        let mut session = server.control(self.database()).await?;
        if let Some(why) = continuity::gap(&mut session, &self.slot, self.database(), position).await? {
            return Err(Stop::Gap(why.to_owned()));
        }
        objects::install(server, &mut session, &self.selection).await?;
        let tables = objects::reported(server, &mut session).await?;
        let types: Vec<(i64, String)> = sqlx::query_as(TYPES).fetch_all(&mut session).await?;
        let edit = self.pending_edit().await?;
        let catalog = Catalog {
            tables: tables.into_iter().map(|table| (table.id, table)).collect(),
            types: types.into_iter().map(|(id, name)| (id as u32, name)).collect(),
            is_polled: polling::is_used(server),
        };
        // The slot may be ahead of the registry's position, which is saved only rarely.
        let own = slots::list(server).await?.into_iter().find(|slot| slot.name == self.slot);
        let confirmed = own.map_or(0, |slot| slot.confirmed);
        let mut connection = Connection::open(server, self.database()).await?;
        let position = match self.context.continuity.timelines() {
            Some(timelines) => {
                let start = self.start(&mut session, &mut connection);
                timelines.resume(start, position, confirmed).await?
            }
            None => position.max(confirmed),
        };
        drop(session);
        self.progress.lock().report.position = position;

        connection.enable_failover(&self.slot).await?;
        connection.start(&self.slot, position).await?;
        let mut changes = Changes::new(&self.origin, &self.selection, catalog, delivery.last_stored(), edit);
        changes.keepalive(position);
        let (batches, queue) = mpsc::channel(1);
        let stored = delivery.watch_position();
        let read = async move {
            let Err(stop) = self.decode(&mut connection, &mut changes, &batches, stored).await;
            drop(connection);
            // Send the changes that were decoded before the error.
            let _ = batches.send(changes.take_batch()).await;
            Err::<Infallible, Stop>(stop)
        };
        delivery.pump(queue, read).await
    }

    /// Returns the pending edit of the stream's rules, if there is one. This function writes a WAL record, and the
    /// edit takes effect at that record's LSN. The record must be written after the catalog is read, so read the
    /// catalog first.
    async fn pending_edit(&self) -> Result<Option<Edit<'_>>, Error> {
        let (applied, announced) = {
            let achieved = self.progress.lock();
            (achieved.report.applied_edit, achieved.announced_edit)
        };
        if self.earlier.is_empty() || applied >= self.order.edit {
            return Ok(None);
        }
        Ok(Some(Edit {
            earlier: &self.earlier,
            lsn: slots::mark(self.server()).await?,
            is_announced: announced >= self.order.edit,
        }))
    }

    /// Decodes changes into the next batch while the sink is busy with the previous batch. Stops reading when the
    /// batch is full, which makes PostgreSQL wait.
    async fn decode(
        &self,
        connection: &mut Connection,
        changes: &mut Changes<'_>,
        batches: &mpsc::Sender<Batch>,
        mut stored: watch::Receiver<u64>,
    ) -> Result<Infallible, Stop> {
        let (mut idle_due, mut resender) = (Instant::now(), Resender::new(self));
        let mut poller = Poller::new(self.server(), self.database());
        loop {
            changes.read(connection)?;
            if changes.needs_journal().is_some() {
                resender.during(poller.answer(changes)).await?;
                continue;
            }
            resender.steer(changes);
            if let Some((not_streamed, resending)) = changes.take_table_news() {
                let mut achieved = self.progress.lock();
                (achieved.not_streamed, achieved.report.resending) = (not_streamed, resending);
            }
            let has_position = changes.has_position();
            let is_due = changes.has_events() || (has_position && Instant::now() >= idle_due);
            let poll_due = poller.due();
            tokio::select! {
                biased;
                () = sleep_until(poll_due.unwrap_or(idle_due)), if poll_due.is_some() => {
                    resender.during(poller.poll()).await?;
                }
                Ok(()) = stored.changed() => {
                    let position = *stored.borrow_and_update();
                    connection.confirm(position).await?;
                }
                Ok(place) = batches.reserve(), if is_due => {
                    place.send(changes.take_batch());
                    idle_due = Instant::now() + IDLE_EVERY;
                }
                () = sleep_until(idle_due), if has_position && !is_due => {}
                news = resender.next(changes.outdated.wants_piece()) => resender.take(news, changes)?,
                read = connection.read(), if changes.wants_more() => read?,
            }
        }
    }
}
