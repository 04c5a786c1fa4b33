//! The leader's record of which nodes have a complete archive, and up to which entry each archive is complete.
//!
//! The archive is a node's copy of the audit log. The leader avoids promoting a learner whose archive has a gap.
//!
//! A node may install a snapshot at any time. The node then skips the entries that the snapshot covers, which leaves a
//! gap in its archive. So a report of a complete archive expires quickly. A report is also valid only up to the index
//! that it names, and only for the leader that requested it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_proto::internal::v1 as wire;
use tokio::time::Instant;

use crate::Consensus;

/// A report that is older than this is ignored.
const LATELY: Duration = Duration::from_secs(2);
/// If no voter has had a complete archive for this long, the leader assumes that the gaps cannot be filled.
const NOBODY_MAX: Duration = Duration::from_secs(10);

/// A node's archive status, and the poll that the node responded to.
#[derive(Clone, Copy, Debug)]
struct ArchiveReport {
    question: StatusPoll,
    /// `None` if the archive has a gap.
    whole: Option<CompleteArchive>,
}

/// One poll of a node: when the leader sent the poll, and the leader's term and last log index at that time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StatusPoll {
    pub(crate) term: u64,
    pub(crate) at: Instant,
    pub(crate) last_index: u64,
}

/// An archive that is complete up to a log index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CompleteArchive {
    pub(crate) upto: u64,
    /// The leader's last log index at the time of the poll, minus `upto`.
    pub(crate) lag: u64,
}

/// Each node's latest report.
#[derive(Clone, Default)]
pub(crate) struct ArchiveStatuses(Arc<Mutex<BTreeMap<u64, ArchiveReport>>>);

impl ArchiveStatuses {
    /// Records a node's response to a poll. Does nothing if the node has already responded to a later poll.
    pub(crate) fn record_response(&self, node: u64, question: StatusPoll, answer: &wire::LeadResponse) {
        // An older release sends no index.
        let upto = answer.archive_whole.then(|| answer.archive_whole_index.unwrap_or(u64::MAX));
        let whole = upto.map(|upto| CompleteArchive { upto, lag: question.last_index.saturating_sub(upto) });
        let mut reports = self.0.lock();
        let order_key = |question: &StatusPoll| (question.term, question.at);
        let is_newer = |last: &ArchiveReport| order_key(&last.question) <= order_key(&question);
        if reports.get(&node).is_none_or(is_newer) {
            reports.insert(node, ArchiveReport { question, whole });
        }
    }

    /// Clears all reports. Called when this node is not the leader.
    pub(crate) fn forget(&self) {
        self.0.lock().clear();
    }

    /// The nodes that recently reported a complete archive in this term.
    pub(crate) fn recent(&self, term: u64, now: Instant) -> BTreeMap<u64, CompleteArchive> {
        let reports = self.0.lock();
        let counts = |question: &StatusPoll| {
            question.term == term && now.saturating_duration_since(question.at) <= LATELY
        };
        let recent = reports.iter().filter(|(_, report)| counts(&report.question));
        recent.filter_map(|(id, report)| Some((*id, report.whole?))).collect()
    }
}

/// The time since which no voter is known to have a complete archive.
#[derive(Debug, Default)]
pub(crate) struct IncompleteSince(Option<Instant>);

impl IncompleteSince {
    /// Returns true once no voter has had a complete archive for `NOBODY_MAX`.
    ///
    /// The timer starts only when the leader has opened its own archive. After a restart of all nodes, the archives may
    /// well be complete, but no node can report that until it has opened its archive.
    pub(crate) fn has_lasted(&mut self, is_open: bool, is_any: bool, now: Instant) -> bool {
        match is_any || !is_open {
            true => self.0 = None,
            false => _ = self.0.get_or_insert(now),
        }
        self.0.is_some_and(|since| now.saturating_duration_since(since) >= NOBODY_MAX)
    }
}

impl Consensus {
    /// The index up to which this node's archive is complete, or `None` if it has a gap.
    pub(crate) fn own_complete_index(&self) -> Option<u64> {
        // Read the applied index before checking the archive for gaps. When a node installs a snapshot, it records
        // the gap before it publishes the new applied index. So this order cannot miss a gap below the index.
        let applied_index = self.published().applied_index;
        self.handlers().archive_is_whole().then_some(applied_index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lead_response(whole: bool, upto: Option<u64>) -> wire::LeadResponse {
        wire::LeadResponse { archive_whole: whole, archive_whole_index: upto, ..Default::default() }
    }

    fn status_poll(term: u64, at: Instant) -> StatusPoll {
        StatusPoll { term, at, last_index: 1000 }
    }

    #[test]
    fn a_report_expires_and_is_valid_only_in_its_term() {
        let (archive_statuses, start) = (ArchiveStatuses::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        archive_statuses.record_response(2, status_poll(3, at(0)), &lead_response(true, Some(990)));
        let whole = CompleteArchive { upto: 990, lag: 10 };
        assert_eq!(archive_statuses.recent(3, at(1_900)), [(2, whole)].into());
        assert_eq!(archive_statuses.recent(3, at(2_100)), [].into(), "the report has expired");
        assert_eq!(archive_statuses.recent(4, at(100)), [].into(), "the report is from another term");
        archive_statuses.forget();
        assert_eq!(archive_statuses.recent(3, at(100)), [].into());
    }

    #[test]
    fn the_response_to_the_latest_poll_wins() {
        let (archive_statuses, start) = (ArchiveStatuses::default(), Instant::now());
        let later = start + Duration::from_millis(100);
        archive_statuses.record_response(2, status_poll(3, later), &lead_response(false, None));
        archive_statuses.record_response(2, status_poll(3, start), &lead_response(true, Some(1000)));
        assert_eq!(
            archive_statuses.recent(3, later),
            [].into(),
            "the late response to an earlier poll is ignored"
        );
        archive_statuses.record_response(2, status_poll(3, later), &lead_response(true, None));
        let older = CompleteArchive { upto: u64::MAX, lag: 0 };
        assert_eq!(archive_statuses.recent(3, later), [(2, older)].into(), "an older release sends no index");
    }

    #[test]
    fn the_wait_for_a_complete_archive_times_out() {
        let (mut incomplete, start) = (IncompleteSince::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(!incomplete.has_lasted(true, false, at(0)));
        assert!(!incomplete.has_lasted(true, false, at(9)));
        assert!(incomplete.has_lasted(true, false, at(10)));
        assert!(!incomplete.has_lasted(true, true, at(11)));
        assert!(!incomplete.has_lasted(true, false, at(12)));
        assert!(!incomplete.has_lasted(true, false, at(21)));
    }

    #[test]
    fn the_timeout_does_not_run_while_the_archive_opens() {
        let (mut incomplete, start) = (IncompleteSince::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(!incomplete.has_lasted(false, false, at(0)));
        assert!(!incomplete.has_lasted(false, false, at(60)));
        assert!(!incomplete.has_lasted(true, false, at(61)), "the timeout starts now");
        assert!(incomplete.has_lasted(true, false, at(71)));
    }
}
