//! Lets a moving tenant's streams send the source's last changes. See [`reeve_domain::stream::cdc::handover`].
//!
//! A slot's confirmed position shows how far the sink has stored the changes. Writes are paused only for a stream that
//! was keeping up just before, so a sink that is down does not lengthen the pause.

use std::convert::Infallible;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_database::cdc::polling::{self, Poller};
use reeve_database::cdc::selection::Selection;
use reeve_database::cdc::table::Table;
use reeve_database::cdc::{objects, slots};
use reeve_database::{Error, Server};
use reeve_domain::{TenantId, digest};
use reeve_host::outcome::{Outcome, Proof};
use reeve_proto::v1::{MovedStream, StreamMark, StreamMarks, step_report};
use tokio::time::{Instant, sleep};
use tracing::warn;

const POLL: Duration = Duration::from_millis(10);
/// A stream keeps up if its sink stores a change within this time. Also the longest wait for the last changes.
const LAG_MAX: Duration = Duration::from_secs(2);
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// How long an offline move waits for streams before it refuses writes.
const CATCH_UP_MAX: Duration = Duration::from_secs(20);

/// The streams of a tenant that is leaving this server.
pub(crate) struct Departure<'a> {
    server: &'a Server,
    database: String,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    streams: Vec<MovedStream>,
    is_forced: bool,
    /// The IDs of the streams that were behind at the last check. `None` until `streams` have been checked.
    behind: Option<Vec<String>>,
    /// The tenant's tables. They are read only once, because a schema change fails the move.
    tables: Option<Vec<Table>>,
    marks: Vec<StreamMark>,
}

impl<'a> Departure<'a> {
    pub(crate) fn new(server: &'a Server, tenant: &TenantId) -> Departure<'a> {
        Departure { server, database: server.database(tenant), known: Mutex::default() }
    }

    /// Sets the streams that [`Departure::watch`] checks. Returns what an online move's switch must wait for.
    pub(crate) fn obstacle(&self, streams: &[MovedStream], is_forced: bool) -> Option<String> {
        let mut known = self.known.lock();
        known.is_forced = is_forced;
        if known.streams != streams {
            (known.streams, known.behind) = (streams.to_vec(), None);
        }
        match &known.behind {
            None => (!streams.is_empty()).then(|| "a check of the change streams".to_owned()),
            Some(behind) => behind.first().filter(|_| !is_forced).map(|id| {
                format!(
                    "change stream {id} to catch up; see `reeve cdc status {id}`, or accept a gap with \
                     `reeve tenant switch --force`"
                )
            }),
        }
    }

    /// Keeps checking whether the streams keep up.
    pub(crate) async fn watch(&self) -> Infallible {
        loop {
            let streams = self.known.lock().streams.clone();
            if !streams.is_empty() {
                let behind = self.check(&streams).await.unwrap_or_else(|error| {
                    warn!(%error, "cannot check whether the change streams keep up");
                    streams.iter().map(|stream| stream.stream_id.clone()).collect()
                });
                let mut known = self.known.lock();
                if known.streams == streams {
                    known.behind = Some(behind);
                }
            }
            sleep(CHECK_EVERY).await;
        }
    }

    /// Waits for the last changes of an online move's closed source. If the switch must be called off, returns what it
    /// waited for.
    pub(crate) async fn drain(&self) -> Result<Option<String>, Error> {
        let (mut streams, is_forced, behind) = {
            let mut known = self.known.lock();
            known.marks.clear();
            (known.streams.clone(), known.is_forced, known.behind.clone().unwrap_or_default())
        };
        streams.retain(|stream| !(is_forced && behind.contains(&stream.stream_id)));
        if streams.is_empty() {
            return Ok(None);
        }
        let end = slots::mark(self.server).await?;
        let behind = self.wait(&streams, end, LAG_MAX).await?;
        if let Some(id) = behind.first().filter(|_| !is_forced) {
            return Ok(Some(format!("the sink of change stream {id}")));
        }
        let sent = self.positions(&streams).await?.into_iter().filter(|(_, lsn)| *lsn >= end);
        self.set_marks(sent.map(|(stream, _)| stream), end);
        Ok(None)
    }

    /// Waits for the streams before an offline move refuses writes. Returns those that have caught up.
    pub(crate) async fn catch_up(&self, streams: &[MovedStream]) -> Result<Vec<MovedStream>, Error> {
        if streams.is_empty() {
            return Ok(Vec::new());
        }
        let behind = self.wait(streams, slots::mark(self.server).await?, CATCH_UP_MAX).await?;
        Ok(streams.iter().filter(|stream| !behind.contains(&stream.stream_id)).cloned().collect())
    }

    /// Marks the end of a frozen tenant's changes. Waits briefly for the streams in `current`. The others can catch up
    /// while the database is copied.
    pub(crate) async fn mark_end(
        &self,
        streams: &[MovedStream],
        current: &[MovedStream],
    ) -> Result<(), Error> {
        if streams.is_empty() {
            return Ok(());
        }
        self.read_tables(streams).await?;
        let end = slots::mark(self.server).await?;
        self.wait(current, end, LAG_MAX).await?;
        self.set_marks(streams.iter(), end);
        Ok(())
    }

    /// Marks how far each sink has stored the changes.
    pub(crate) async fn mark_positions(&self, streams: &[MovedStream]) -> Result<(), Error> {
        let positions = self.positions(streams).await?;
        self.known.lock().marks = positions.into_iter().map(|(stream, lsn)| mark(stream, lsn, &[])).collect();
        Ok(())
    }

    /// Adds the marks to a step's outcome.
    pub(crate) fn report(&self, outcome: Outcome) -> Outcome {
        with_marks(outcome, self.known.lock().marks.clone())
    }

    async fn check(&self, streams: &[MovedStream]) -> Result<Vec<String>, Error> {
        self.read_tables(streams).await?;
        self.wait(streams, slots::mark(self.server).await?, LAG_MAX).await
    }

    async fn read_tables(&self, streams: &[MovedStream]) -> Result<(), Error> {
        let is_read = self.known.lock().tables.is_some();
        if is_read || self.positions(streams).await?.is_empty() {
            return Ok(());
        }
        // A stream must send a table again if it has changed since the last poll. It learns of that only from a poll.
        if polling::is_used(self.server) {
            Poller::new(self.server, &self.database).poll().await?;
        }
        let mut session = self.server.control(&self.database).await?;
        let tables = objects::describe(self.server, &mut session).await?;
        self.known.lock().tables = Some(tables);
        Ok(())
    }

    /// Waits until the streams have reached `lsn`. Returns the IDs of those that have not reached it within `limit`.
    async fn wait(&self, streams: &[MovedStream], lsn: u64, limit: Duration) -> Result<Vec<String>, Error> {
        let until = Instant::now() + limit;
        loop {
            let mut behind = self.positions(streams).await?;
            behind.retain(|(_, position)| *position < lsn);
            if behind.is_empty() || Instant::now() >= until {
                return Ok(behind.into_iter().map(|(stream, _)| stream.stream_id.clone()).collect());
            }
            sleep(POLL).await;
        }
    }

    /// The confirmed position of each stream. A stream without a slot is left out, because it retains no change that a
    /// wait could save.
    async fn positions<'s>(&self, streams: &'s [MovedStream]) -> Result<Vec<(&'s MovedStream, u64)>, Error> {
        let mut positions = Vec::new();
        if streams.is_empty() {
            return Ok(positions);
        }
        let all = slots::list(self.server).await?;
        for stream in streams {
            let name = slots::name_of(&stream.stream_id, stream.generation);
            let slot = all.iter().find(|slot| slot.name == name && slot.database == self.database);
            positions.extend(slot.map(|slot| (stream, slot.confirmed)));
        }
        Ok(positions)
    }

    fn set_marks<'s>(&self, streams: impl Iterator<Item = &'s MovedStream>, lsn: u64) {
        let mut known = self.known.lock();
        let marks = match &known.tables {
            Some(tables) => streams.map(|stream| mark(stream, lsn, tables)).collect(),
            None => Vec::new(),
        };
        known.marks = marks;
    }
}

pub(super) fn mark(stream: &MovedStream, lsn: u64, tables: &[Table]) -> StreamMark {
    let selection = Selection::of_names(&stream.tables);
    let sent = tables.iter().filter(|table| selection.sends(table));
    let mut names: Vec<String> = sent.map(|table| table.name.quoted()).collect();
    names.sort();
    let hash = digest::of(&names);
    StreamMark {
        stream_id: stream.stream_id.clone(),
        generation: stream.generation,
        edit: stream.edit,
        lsn,
        tables_hash: u64::from_be_bytes(hash.first_chunk().copied().unwrap_or_default()),
    }
}

/// Makes `marks` the result of a step. Without marks the step has no result, which a registry of any release accepts.
pub(super) fn with_marks(outcome: Outcome, marks: Vec<StreamMark>) -> Outcome {
    if marks.is_empty() {
        return outcome;
    }
    let (Outcome::Done(proof) | Outcome::AlreadyTrue(proof)) = outcome;
    Outcome::Done(Proof { result: Some(step_report::Result::StreamsMarked(StreamMarks { marks })), ..proof })
}
