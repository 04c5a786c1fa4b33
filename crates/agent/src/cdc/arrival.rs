//! Prepares the target of a move, so that the tenant's streams continue there from its first write. See
//! [`reeve_domain::stream::cdc::handover`].
//!
//! Creating a slot waits for the open write transactions of all tenants. An online move therefore creates the slots
//! before it pauses writes. The streams later skip the changes that filled the copy.

use std::time::Duration;

use reeve_database::cdc::polling::{self, Poller};
use reeve_database::cdc::selection::Selection;
use reeve_database::cdc::{objects, slots};
use reeve_database::progress::Progress;
use reeve_database::{Error, Server};
use reeve_domain::TenantId;
use reeve_host::outcome::Outcome;
use reeve_proto::v1::MovedStream;
use tokio::time::sleep;

use super::departure::{mark, with_marks};
use super::timeline;
use crate::hosting::Hosting;

const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(1);

/// The streams of a tenant that is moving to this server.
pub(crate) struct Arrival<'a> {
    pub hosting: &'a Hosting,
    pub tenant: &'a TenantId,
    pub streams: &'a [MovedStream],
    pub progress: &'a Progress,
}

impl Arrival<'_> {
    /// Creates the missing slots in `database`, and returns whether all streams have one. Gives up if a slot is not
    /// created within `limit`.
    pub(crate) async fn create_slots(&self, database: &str, limit: Option<Duration>) -> Result<bool, Error> {
        let server = self.hosting.server();
        if self.streams.is_empty() || !slots::is_logical(server).await? {
            return Ok(false);
        }
        self.progress
            .note("creating the slots of change streams, after the server's open write transactions");
        let keep_alive = || async {
            loop {
                self.progress.keep_alive();
                sleep(KEEP_ALIVE_EVERY).await;
            }
        };
        for stream in self.streams {
            let slot = slot_of(stream);
            self.hosting.expect_slot(&slot, &server.database(self.tenant));
            let created: Result<bool, Error> = tokio::select! {
                created = slots::ensure(server, database, &slot, limit) => created,
                never = keep_alive() => never,
            };
            if !created.map_err(|error| error.of("cannot create the slot of a change stream"))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Publishes the streams' tables, and adds their start positions to a step's `outcome`. Call this when the copy
    /// has become the tenant's database, and before the tenant can write to it. Safe to repeat.
    pub(crate) async fn prepare(&self, slot_wait: Duration, outcome: Outcome) -> Result<Outcome, Error> {
        let server = self.hosting.server();
        let database = server.database(self.tenant);
        if !self.create_slots(&database, Some(slot_wait)).await? {
            return Ok(outcome);
        }
        let names: Vec<String> = match self.streams.iter().any(|stream| stream.tables.is_empty()) {
            true => Vec::new(),
            false => self.streams.iter().flat_map(|stream| stream.tables.clone()).collect(),
        };
        let mut session = server.control(&database).await?;
        let tables = objects::install_while_idle(server, &mut session, &Selection::of_names(&names)).await?;
        self.progress.keep_alive();
        if self.hosting.own().is_none() {
            let names: Vec<String> = self.streams.iter().map(slot_of).collect();
            timeline::record_current(server, &mut session, &database, &names).await?;
        } else if polling::is_used(server) {
            Poller::new(server, &database).poll().await?;
        }
        // Start at the flush position after the mark. A stream's position must be aligned, and the mark's LSN is not.
        slots::mark(server).await?;
        let start = slots::flushed_lsn(server).await?;
        Ok(with_marks(outcome, self.streams.iter().map(|stream| mark(stream, start, &tables)).collect()))
    }
}

/// The name of a stream's slot on the target.
pub(super) fn slot_of(stream: &MovedStream) -> String {
    slots::name_of(&stream.stream_id, stream.generation + 1)
}

/// Releases the WAL that these slots retain, as long as their database is still a move's copy.
pub(super) async fn release_wal(server: &Server, names: &[String]) -> Result<(), Error> {
    for slot in slots::list(server).await? {
        // PostgreSQL does not rename a database that has a session. So the tenant has not written to this one yet.
        let is_copy = server
            .tenant_of_database(&slot.database)
            .is_some_and(|tenant| server.database(&tenant) != slot.database);
        if is_copy && names.contains(&slot.name) {
            let mut session = server.control(&slot.database).await?;
            slots::skip_to_end(&mut session, &slot.name).await?;
        }
    }
    Ok(())
}
