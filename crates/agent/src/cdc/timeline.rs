//! Decides whether a stream on an external server can continue, given that the provider may have failed over.
//!
//! A promoted standby may lack commits that the sink already has. The standby's copy of the slot may also be ahead of
//! the sink. To detect a failover, the agent records the timeline on which each stream last sent changes. The record
//! is kept in the tenant's database.
//!
//! While the server is on the recorded timeline, the agent trusts the slot. If the server is on another timeline, the
//! agent must prove that no change is lost. Only the agent process that was sending the changes can do that, because
//! no other process knows exactly which changes were sent.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use reeve_database::cdc::connection::Connection;
use reeve_database::cdc::{Stop, polling, slots};
use reeve_database::{Error, Server};
use sqlx::PgConnection;

/// From this PostgreSQL version on, a standby invalidates a slot if catalog rows that the slot needs are removed.
const COPIES_CHECKED_SINCE: u32 = 16;
const LOST_CHANGES: &str = "the server has lost changes that the stream had already sent";

/// Remembers, for each slot, the timeline and the LSN up to which this process has sent changes. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Timelines(Arc<Mutex<BTreeMap<String, Sent>>>);

#[derive(Clone, Debug)]
struct Sent {
    system: String,
    timeline: u32,
    /// The last epoch in which this agent sent changes.
    epoch: u64,
    /// The sink has everything before this LSN, and nothing after `at_most`.
    stored: u64,
    at_most: u64,
}

/// The server's state when a stream resumes.
#[derive(Clone, Copy)]
struct ServerState {
    /// Up to this LSN, the server's WAL is the same as the WAL that the stream read. `None` if the two histories are
    /// unrelated.
    common_until: Option<u64>,
    confirmed: u64,
    /// The slot was copied to a standby, and this PostgreSQL version is too old to invalidate a damaged copy.
    may_be_damaged: bool,
}

/// The connections, slot and epoch of a stream that is about to start sending.
pub(super) struct Start<'a> {
    pub server: &'a Server,
    pub session: &'a mut PgConnection,
    pub connection: &'a mut Connection,
    pub slot: &'a str,
    pub epoch: u64,
}

impl Timelines {
    /// Records that the stream's slot was created at `lsn`. Call this before sending the snapshot.
    pub(super) async fn begin(&self, start: Start<'_>, lsn: u64) -> Result<(), Stop> {
        // Event IDs are built from LSNs. A sink that already has IDs above `lsn` would mistake the snapshot's events
        // for old events and skip them. So report a gap if such IDs may have been sent.
        if self.0.lock().get(start.slot).is_some_and(|sent| sent.at_most > lsn) {
            return Err(Stop::Gap(LOST_CHANGES.to_owned()));
        }
        let (system, timeline) = start.connection.identify().await?;
        let sent = Sent { system, timeline, epoch: start.epoch, stored: lsn, at_most: lsn };
        Ok(self.record(start, sent).await?)
    }

    /// Returns the LSN from which the stream continues. `position` is the LSN saved in the registry, or a later LSN.
    pub(super) async fn resume(&self, start: Start<'_>, position: u64, confirmed: u64) -> Result<u64, Stop> {
        let (system, timeline) = start.connection.identify().await?;
        let end = slots::flushed_lsn(start.server).await?;
        let recorded = polling::timeline(start.session, start.slot).await?;
        // The progress that this process remembers is valid only if no other agent has sent changes in the meantime.
        // The epoch shows whether another agent was active. A failover at the provider raises the epoch by one. If
        // another agent takes over the server and later hands it back, the epoch rises by two.
        let is_last = |sent: &Sent| {
            start.epoch <= sent.epoch + 1 && recorded == Some(name(&sent.system, sent.timeline))
        };
        let known = self.0.lock().get(start.slot).cloned().filter(is_last);
        let (stored, at_most) = match known {
            Some(sent) => {
                let common_until = match (sent.system == system, sent.timeline == timeline) {
                    (true, true) => Some(end),
                    (true, false) if sent.timeline < timeline => {
                        start.connection.fork(timeline, sent.timeline).await?
                    }
                    _ => None,
                };
                let found = ServerState {
                    common_until,
                    confirmed,
                    may_be_damaged: sent.timeline != timeline
                        && start.server.connector().major < COPIES_CHECKED_SINCE,
                };
                if let Some(why) = sent.gap(found) {
                    return Err(Stop::Gap(why.to_owned()));
                }
                (sent.stored.max(position), sent.at_most)
            }
            // Another agent may have sent changes up to the end of the server's WAL.
            None if recorded == Some(name(&system, timeline)) => (position.max(confirmed), end),
            None => {
                let why = "the provider failed over, and the agent does not know which changes were sent";
                return Err(Stop::Gap(why.to_owned()));
            }
        };
        let sent = Sent { system, timeline, epoch: start.epoch, stored, at_most };
        self.record(start, sent).await?;
        Ok(stored)
    }

    /// Records progress. Call this before sending the changes up to `at_most`, and before confirming the LSN `stored`
    /// to the slot.
    pub(super) fn advance(&self, slot: &str, epoch: u64, stored: u64, at_most: u64) {
        if let Some(sent) = self.0.lock().get_mut(slot) {
            (sent.epoch, sent.stored) = (epoch, sent.stored.max(stored));
            sent.at_most = sent.at_most.max(at_most).max(stored);
        }
    }

    /// Forgets the slots for which `is_kept` is false.
    pub(super) fn retain(&self, is_kept: impl Fn(&str) -> bool) {
        self.0.lock().retain(|slot, _| is_kept(slot));
    }

    async fn record(&self, start: Start<'_>, sent: Sent) -> Result<(), Error> {
        let timeline = name(&sent.system, sent.timeline);
        polling::set_timeline(start.server, start.session, start.slot, &timeline).await?;
        self.0.lock().insert(start.slot.to_owned(), sent);
        Ok(())
    }
}

impl Sent {
    fn gap(&self, found: ServerState) -> Option<&'static str> {
        if found.common_until.is_none_or(|lsn| lsn < self.at_most) {
            Some(LOST_CHANGES)
        } else if found.confirmed > self.stored {
            Some("the stream's replication slot is ahead of the changes that were sent")
        } else if found.may_be_damaged {
            Some(
                "the provider failed over, and PostgreSQL 15 cannot detect a damaged copy of the replication slot",
            )
        } else {
            None
        }
    }
}

/// Records the server's timeline for new slots whose streams continue from another server.
pub(super) async fn record_current(
    server: &Server,
    session: &mut PgConnection,
    database: &str,
    slots: &[String],
) -> Result<(), Error> {
    let mut connection = Connection::open(server, database).await?;
    let (system, timeline) = connection.identify().await?;
    for slot in slots {
        polling::set_timeline(server, session, slot, &name(&system, timeline)).await?;
    }
    Ok(())
}

fn name(system: &str, timeline: u32) -> String {
    format!("{system}/{timeline}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_reported_if_changes_may_be_lost_or_skipped() {
        let sent = Sent { system: String::new(), timeline: 1, epoch: 1, stored: 10, at_most: 20 };
        for (common_until, confirmed, may_be_damaged, expected) in [
            (Some(20), 10, false, "None"),
            (Some(30), 5, false, "None"),
            (Some(19), 5, false, "lost changes"),
            (None, 5, false, "lost changes"),
            (Some(30), 11, false, "ahead"),
            (Some(30), 5, true, "PostgreSQL 15"),
        ] {
            let found = ServerState { common_until, confirmed, may_be_damaged };
            let gap = format!("{:?}", sent.gap(found));
            assert!(gap.contains(expected), "{gap} is not {expected}");
        }
    }
}
