//! Decides whether a stream on an external server can continue, where the provider may have failed over.
//!
//! The promoted standby may lack commits that the sink has, and its copy of the slot may be ahead of the sink. So the
//! tenant's database records the timeline on which each stream last sent. While the server is on that timeline, the
//! slot is trusted. On another timeline, only the agent process that was sending can prove that nothing is lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use reeve_database::cdc::connection::Connection;
use reeve_database::cdc::{Stop, polling, slots};
use reeve_database::{Error, Server};
use sqlx::PgConnection;

/// From this version, a standby invalidates a slot when it removes catalog rows that the slot needs.
const COPIES_CHECKED_SINCE: u32 = 16;
const LOST_CHANGES: &str = "the server has lost changes that were sent";

/// What this process has sent, by slot. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Timelines(Arc<Mutex<BTreeMap<String, Sent>>>);

#[derive(Clone, Debug)]
struct Sent {
    system: String,
    timeline: u32,
    /// The last epoch in which this agent sent.
    epoch: u64,
    /// The sink has everything before this LSN, and nothing after `at_most`.
    stored: u64,
    at_most: u64,
}

/// The server's state when a stream resumes.
#[derive(Clone, Copy)]
struct Found {
    /// The LSN up to which the server shares the WAL that the stream read. `None`: its history is unrelated.
    common_until: Option<u64>,
    confirmed: u64,
    /// The slot was copied to a standby, and this PostgreSQL version is too old to invalidate a damaged copy.
    may_be_damaged: bool,
}

/// A stream that is about to send.
pub(super) struct Start<'a> {
    pub server: &'a Server,
    pub session: &'a mut PgConnection,
    pub connection: &'a mut Connection,
    pub slot: &'a str,
    pub epoch: u64,
}

impl Timelines {
    /// Call when the stream's slot was created at `lsn`, before its snapshot is sent.
    pub(super) async fn begin(&self, start: Start<'_>, lsn: u64) -> Result<(), Stop> {
        // Report a gap: the sink would skip a snapshot whose IDs are below those that it has already received.
        if self.0.lock().get(start.slot).is_some_and(|sent| sent.at_most > lsn) {
            return Err(Stop::Gap(LOST_CHANGES.to_owned()));
        }
        let (system, timeline) = start.connection.identify().await?;
        let sent = Sent { system, timeline, epoch: start.epoch, stored: lsn, at_most: lsn };
        Ok(self.record(start, sent).await?)
    }

    /// Returns the position from which the stream continues. `position` is the one saved in the registry, or later.
    pub(super) async fn resume(&self, start: Start<'_>, position: u64, confirmed: u64) -> Result<u64, Stop> {
        let (system, timeline) = start.connection.identify().await?;
        let end = slots::flushed_lsn(start.server).await?;
        let recorded = polling::timeline(start.session, start.slot).await?;
        // This process's memory counts only if no other agent has sent since. The provider's failover raises the epoch
        // by one, whereas a handover to another agent and back raises it by two.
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
                let found = Found {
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
            // Another agent may have sent any of the server's WAL.
            None if recorded == Some(name(&system, timeline)) => (position.max(confirmed), end),
            None => {
                let why = "the provider failed over, and the agent cannot tell what was sent before";
                return Err(Stop::Gap(why.to_owned()));
            }
        };
        let sent = Sent { system, timeline, epoch: start.epoch, stored, at_most };
        self.record(start, sent).await?;
        Ok(stored)
    }

    /// Records progress. Call before sending anything up to `at_most`, and before confirming `stored` to the slot.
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
    fn gap(&self, found: Found) -> Option<&'static str> {
        if found.common_until.is_none_or(|lsn| lsn < self.at_most) {
            Some(LOST_CHANGES)
        } else if found.confirmed > self.stored {
            Some("the stream's replication slot is ahead of what was sent")
        } else if found.may_be_damaged {
            Some(
                "the provider failed over, and PostgreSQL 15 does not check its copy of the replication slot",
            )
        } else {
            None
        }
    }
}

fn name(system: &str, timeline: u32) -> String {
    format!("{system}/{timeline}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_continues_only_if_no_sent_change_is_lost_and_no_unsent_one_skipped() {
        let sent = Sent { system: String::new(), timeline: 1, epoch: 1, stored: 10, at_most: 20 };
        for (common_until, confirmed, may_be_damaged, expected) in [
            (Some(20), 10, false, "None"),
            (Some(30), 5, false, "None"),
            (Some(19), 5, false, "lost changes"),
            (None, 5, false, "lost changes"),
            (Some(30), 11, false, "ahead"),
            (Some(30), 5, true, "PostgreSQL 15"),
        ] {
            let found = Found { common_until, confirmed, may_be_damaged };
            let gap = format!("{:?}", sent.gap(found));
            assert!(gap.contains(expected), "{gap} is not {expected}");
        }
    }
}
