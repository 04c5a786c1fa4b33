//! Sends the leader's status to all peers ten times a second, and records the peers' responses.
//!
//! The status carries the leader's commit index and the time since a quorum last answered. Each response carries the
//! peer's disk health, its clock, and whether its archive (its copy of the audit log) is complete.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use reeve_proto::internal::v1 as wire;
use reeve_storage::files;

use super::Leadership;
use crate::membership::archive_status::StatusPoll;
use crate::network::channels::ChannelKind;
use crate::runtime;
use crate::runtime::time;
use crate::state_machine::divergence::StateHash;
use crate::{Consensus, DiskHealth, TimedEvent};

/// How often the leader sends its status, and how often each node saves its durable watermark.
/// The watermark is a file that records how far the node's log has been flushed.
const LEAD_PERIOD: Duration = Duration::from_millis(100);

impl Consensus {
    /// Periodically saves the durable watermark and, on the leader, sends the status to all peers.
    pub(crate) async fn tell(self) {
        // The peers' log positions are saved in a separate task, so that writing them cannot delay the leader's status.
        self.spawn(self.clone().keep_others());
        let mut beat = time::interval(LEAD_PERIOD);
        beat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut is_marked = true;
        loop {
            beat.tick().await;
            let save_mark = self.0.save_mark.clone();
            let marked = runtime::spawn_blocking(move || save_mark()).await;
            is_marked = self.is_written("the durable watermark", marked.unwrap_or(Ok(())), is_marked);
            if self.is_leader() {
                self.send_status();
            }
        }
    }

    /// Handles the result of saving the watermark or the peers' log positions. Returns whether the save succeeded.
    ///
    /// A hardware I/O error stops the node, because the disk may have lost other data too.
    ///
    /// Any other failure is only logged, and repeated failures are logged once. Continuing is safe, because the
    /// watermark and the positions are used only to detect that a node's data was rolled back. An outdated file merely
    /// weakens that detection.
    pub(crate) fn is_written(&self, what: &str, written: io::Result<()>, was_written: bool) -> bool {
        let Err(error) = written else { return true };
        if files::has_failed(&error) {
            self.0.fatal.raise_for(&format!("{what} cannot be written"), &error);
        }
        if was_written {
            tracing::warn!(%error, "{what} cannot be written; retrying");
        }
        false
    }

    pub(crate) fn send_status(&self) {
        // Read the clocks before the commit index. Each node computes the age of the status from these clock
        // readings. If this process is paused between the two reads, the status looks older than it is. That is safe,
        // whereas a status that looked too recent would not be.
        let (began, clocks) = (time::now(), self.0.freshness.clocks());
        let metrics = self.0.raft.metrics().borrow_watched().clone();
        let Some(status) = Leadership::of(&metrics).commit_status() else {
            return;
        };
        let quorum_age_ms = status.quorum_age.as_millis() as u64 + 1;
        self.0.freshness.record_contact_at(
            metrics.current_term,
            status.committed_index,
            quorum_age_ms,
            began,
        );
        let (known, held) = (self.versions_to_send(), self.durable_indexes_to_send(status.committed_index));
        let differed_age_ms = self.differed().map(|age| age.as_millis() as u64);
        self.0.log_time.group(metrics.membership_config.voter_ids().collect());
        for (id, node) in metrics.membership_config.nodes().filter(|(id, _)| **id != self.node_id()) {
            let mut client = self.0.links.client(*id, &node.addr, ChannelKind::Beat);
            let request = wire::LeadRequest {
                envelope: Some(self.0.links.envelope_of(*id, Bytes::new())),
                term: metrics.current_term,
                committed_index: status.committed_index,
                quorum_age_ms,
                clock_ms: clocks.get(id).copied().unwrap_or_default(),
                compare_index: self.0.compare.wanted(),
                odd_index: self.0.compare.odd_at(*id),
                held: held.clone(),
                differed_age_ms,
                known: known.clone(),
            };
            let (freshness, compare, id) = (self.0.freshness.clone(), self.0.compare.clone(), *id);
            let (disk, programs) = (self.0.disk.clone(), self.0.programs.clone());
            let (archive_statuses, log_time) = (self.0.archive_statuses.clone(), self.0.log_time.clone());
            let (others, timer) = (self.others().clone(), self.0.timer.clone());
            let question = StatusPoll {
                term: metrics.current_term,
                at: time::now(),
                last_index: metrics.last_log_index.unwrap_or_default(),
            };
            self.spawn(async move {
                let answered = time::timeout(Duration::from_secs(1), client.lead(request)).await;
                let work = match answered {
                    Ok(Ok(_)) => TimedEvent::PeerAnswer(id),
                    _ => TimedEvent::PeerSilence(id),
                };
                timer(work, time::now() - question.at);
                // A failed call needs no handling here. A peer that receives no status treats its own state as
                // increasingly stale.
                if let Ok(Ok(response)) = answered {
                    let response = response.into_inner();
                    freshness.keep_clock(id, response.clock_ms);
                    log_time.record_clock(id, response.wall_ms, time::now());
                    programs.record_response(id, &response, question.at);
                    others.record_held(id, response.held_index, status.committed_index);
                    archive_statuses.record_response(id, question, &response);
                    let (full, slow) = (response.disk_full, response.disk_slow);
                    disk.record_health(id, DiskHealth { full, slow });
                    if differed_age_ms.is_some() {
                        compare.mark_delivered();
                    }
                    if let Ok(hash) = response.compared_hash.as_ref().try_into() {
                        let index = response.compared_index;
                        compare.record_hash(id, StateHash { index, hash });
                    }
                }
            });
        }
    }
}
