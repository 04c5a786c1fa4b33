//! The task of one stream: checks its tables, sends a snapshot if it has no position, and then follows its slot.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use reeve_proto::v1::{StreamOrder, StreamState};
use sqlx::PgConnection;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{info, warn};

use super::changes::{Catalog, Changes};
use super::connection::{Connection, Received};
use super::continuity::{self, STREAMS_MAX};
use super::delivery::Delivery;
use super::envelope::{Batch, Origin};
use super::runner::{Context, Progress};
use super::sink::Sink;
use super::table::{self, Selection, Table};
use super::{Stop, objects, pgoutput, slots, snapshot};
use crate::backoff::Backoff;
use crate::backup::roles::admit_dump;
use crate::mask::Masker;
use crate::postgres::{Error, Instance};

const RETRY_FIRST: Duration = Duration::from_millis(250);
/// Each attempt decodes the slot's WAL again.
const RETRY_LONGEST: Duration = Duration::from_secs(60);
/// An attempt that lasted this long did not fail for the same reason as the one before.
const RECOVERED_AFTER: Duration = Duration::from_secs(300);
const RESTART_POLL: Duration = Duration::from_secs(1);
/// How often a position without events is confirmed.
const IDLE_EVERY: Duration = Duration::from_millis(50);

const IS_LOGICAL: &str = "SELECT current_setting('wal_level') = 'logical'";
const TYPES: &str = "SELECT oid::bigint, format_type(CASE typtype WHEN 'd' THEN typbasetype ELSE oid END, NULL) \
    FROM pg_type WHERE typrelid = 0";

/// What does not change while a stream's task runs.
pub(super) struct Stream {
    pub context: Arc<Context>,
    pub order: StreamOrder,
    pub slot: String,
    pub origin: Origin,
    pub selection: Selection,
    pub progress: Progress,
}

/// Returns only when another order is needed.
pub(super) async fn run(
    context: Arc<Context>,
    order: StreamOrder,
    allowed_hosts: Vec<String>,
    progress: Progress,
) {
    let masker = order
        .mask
        .as_ref()
        .map(|rules| Masker::new(rules, &order.mask_key));
    let (masker, sink) = match (masker.transpose(), Sink::new(&order, &allowed_hosts)) {
        (Ok(masker), Ok(sink)) => (masker, sink),
        (Err(error), _) | (_, Err(error)) => return progress.set(StreamState::Failing, Some(&error)),
    };
    let stream = Stream {
        context,
        slot: slots::name(&order),
        origin: Origin::new(&order),
        selection: Selection {
            names: order.tables.clone(),
            masker,
        },
        order,
        progress,
    };
    stream.run(Delivery::new(&stream, sink)).await;
}

impl Stream {
    pub(super) fn host(&self) -> &Instance {
        &self.context.host
    }

    pub(super) fn database(&self) -> &str {
        &self.order.tenant_id
    }

    async fn run(&self, mut delivery: Delivery<'_>) {
        let mut backoff = Backoff::between(RETRY_FIRST, RETRY_LONGEST);
        let mut has_begun = false;
        loop {
            let began = Instant::now();
            let Err(stop) = self.attempt(&mut delivery, &mut has_begun).await;
            let (state, error) = match stop {
                Stop::Gap(why) => {
                    info!(why, "the stream has a gap, and will send a new snapshot");
                    self.progress.lock().report.gap = why;
                    return self.context.news.notify_one();
                }
                Stop::AwaitingRestart => {
                    self.progress.set(StreamState::AwaitingRestart, None);
                    sleep(RESTART_POLL).await;
                    continue;
                }
                Stop::Refused(error) => (StreamState::Refused, error),
                Stop::Failed(error) => (StreamState::Failing, error),
            };
            warn!(%error, "the stream has stopped; the agent keeps trying");
            self.progress.set(state, Some(&error));
            if has_begun && self.progress.position() == 0 {
                // It would only hold WAL. If this fails, so does the next attempt, which reports it.
                let _ = slots::remove(self.host(), &self.slot).await;
            }
            if delivery.recover(&error).await || began.elapsed() >= RECOVERED_AFTER {
                backoff.reset();
            }
            sleep(backoff.note(Instant::now())).await;
        }
    }

    /// `has_begun`: this task has begun a snapshot in this generation.
    async fn attempt(&self, delivery: &mut Delivery<'_>, has_begun: &mut bool) -> Result<Infallible, Stop> {
        let host = self.host();
        let is_accepted = self.progress.lock().report.accepted;
        if !is_accepted {
            let tables = describe(&mut host.control(self.database()).await?).await?;
            self.selection.check(&tables).map_err(Stop::Refused)?;
            self.progress.lock().report.accepted = true;
        }
        let is_logical: bool = sqlx::query_scalar(IS_LOGICAL).fetch_one(host).await?;
        if !is_logical {
            return Err(Stop::AwaitingRestart);
        }
        if self.progress.position() == 0 {
            if !*has_begun && slots::list(host).await?.iter().any(|slot| slot.name == self.slot) {
                return Err(Stop::Gap("the snapshot was interrupted".to_owned()));
            }
            *has_begun = true;
            self.send_snapshot(delivery).await?;
        }
        self.follow(delivery).await
    }

    async fn send_snapshot(&self, delivery: &mut Delivery<'_>) -> Result<(), Stop> {
        let host = self.host();
        self.progress.set(StreamState::Snapshot, None);
        let _permit = self.context.snapshots.acquire().await;
        slots::remove(host, &self.slot).await?;
        if slots::list(host).await?.len() >= STREAMS_MAX {
            let why = format!("the server has {STREAMS_MAX} streams already; remove one");
            return Err(Error::retry("STREAMS", why).into());
        }
        let mut session = host.control(self.database()).await?;
        admit_dump(&mut session, self.database()).await?;
        objects::install(&mut session).await?;
        let tables = describe(&mut session).await?;
        drop(session);
        self.progress.lock().not_streamed = self.selection.not_streamed(tables.iter());

        let (batches, queue) = mpsc::channel(1);
        delivery.pump(queue, snapshot::read(self, batches)).await?;
        self.context.news.notify_one();
        Ok(())
    }

    async fn follow(&self, delivery: &mut Delivery<'_>) -> Result<Infallible, Stop> {
        let (host, position) = (self.host(), self.progress.position());
        // An earlier session may linger.
        slots::release(host, &self.slot).await?;
        let mut session = host.control(self.database()).await?;
        if let Some(why) = continuity::gap(&mut session, &self.slot, self.database(), position).await? {
            return Err(Stop::Gap(why.to_owned()));
        }
        let tables = describe(&mut session).await?;
        let types: Vec<(i64, String)> = sqlx::query_as(TYPES).fetch_all(&mut session).await?;
        drop(session);
        let catalog = Catalog {
            tables: tables.into_iter().map(|table| (table.id, table)).collect(),
            types: types.into_iter().map(|(id, name)| (id as u32, name)).collect(),
        };
        // The registry's position is committed rarely.
        let own = slots::list(host)
            .await?
            .into_iter()
            .find(|slot| slot.name == self.slot);
        let position = position.max(own.map_or(0, |slot| slot.confirmed));
        self.progress.lock().report.position = position;

        let mut connection = Connection::open(host, self.database()).await?;
        connection.start(&self.slot, position).await?;
        let mut changes = Changes::new(&self.origin, &self.selection, catalog, delivery.last_stored());
        changes.keepalive(position);
        let (batches, queue) = mpsc::channel(1);
        let stored = delivery.watch_position();
        let read = async move {
            let Err(stop) = decode(&mut connection, &mut changes, &batches, stored, &self.progress).await;
            drop(connection);
            // What came before the error is sent.
            let _ = batches.send(changes.batch).await;
            Err::<Infallible, Stop>(stop)
        };
        delivery.pump(queue, read).await
    }
}

async fn describe(session: &mut PgConnection) -> Result<Vec<Table>, Error> {
    let tables = table::describe(session).await?;
    Ok(tables.into_iter().map(|(table, _)| table).collect())
}

/// Fills a batch while the sink is busy, and stops reading when it is full. PostgreSQL then waits.
async fn decode(
    connection: &mut Connection,
    changes: &mut Changes<'_>,
    batches: &mpsc::Sender<Batch>,
    mut stored: watch::Receiver<u64>,
    progress: &Progress,
) -> Result<Infallible, Stop> {
    let mut idle_due = Instant::now();
    loop {
        while !changes.batch.is_full() {
            match connection.buffered()? {
                Some(Received::Data(bytes)) => changes.apply(pgoutput::decode(&bytes)?)?,
                Some(Received::Keepalive(lsn)) => changes.keepalive(lsn),
                None => break,
            }
        }
        progress.lock().not_streamed.clone_from(&changes.not_streamed);
        let has_position = changes.batch.position > 0;
        let is_due = !changes.batch.events.is_empty() || (has_position && Instant::now() >= idle_due);
        tokio::select! {
            biased;
            Ok(()) = stored.changed() => {
                let position = *stored.borrow_and_update();
                connection.confirm(position).await?;
            }
            Ok(place) = batches.reserve(), if is_due => {
                place.send(std::mem::take(&mut changes.batch));
                idle_due = Instant::now() + IDLE_EVERY;
            }
            () = sleep_until(idle_due), if has_position && !is_due => {}
            read = connection.read(), if !changes.batch.is_full() => read?,
        }
    }
}
