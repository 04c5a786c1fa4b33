//! Tracks on the leader which nodes have a complete archive, and up to which entry.
//!
//! A node that lacks part of the audit log is not relied on.
//!
//! A node that is whole now may take a snapshot in at the next moment, and lack all that lies before it. So a word holds
//! for a moment only, up to the entry that it names, and for the leader that asked.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_proto::internal::v1 as wire;
use tokio::time::Instant;

use crate::Consensus;

/// A word that is older counts for nothing.
const LATELY: Duration = Duration::from_secs(2);
/// When none of the voters has been whole for so long, nobody can give the others what they lack.
const NOBODY_MAX: Duration = Duration::from_secs(10);

/// What a node said when it was asked.
#[derive(Clone, Copy, Debug)]
struct ArchiveReport {
    question: StatusPoll,
    /// None: it has a hole.
    whole: Option<CompleteArchive>,
}

/// When the leader asked, in which term, and how long its log was then.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StatusPoll {
    pub(crate) term: u64,
    pub(crate) at: Instant,
    pub(crate) last_index: u64,
}

/// Nothing is missing in an archive up to an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CompleteArchive {
    pub(crate) upto: u64,
    /// Entries that the leader had behind it when it asked.
    pub(crate) lag: u64,
}

/// What the nodes said last.
#[derive(Clone, Default)]
pub(crate) struct ArchiveStatuses(Arc<Mutex<BTreeMap<u64, ArchiveReport>>>);

impl ArchiveStatuses {
    /// A node answered. A word is as old as its question; one that was overtaken is not heard.
    pub(crate) fn record_response(&self, node: u64, question: StatusPoll, answer: &wire::LeadResponse) {
        // An older program does not say how far.
        let upto = answer.archive_whole.then(|| answer.archive_whole_index.unwrap_or(u64::MAX));
        let whole = upto.map(|upto| CompleteArchive { upto, lag: question.last_index.saturating_sub(upto) });
        let mut reports = self.0.lock();
        let order_key = |question: &StatusPoll| (question.term, question.at);
        let is_newer = |last: &ArchiveReport| order_key(&last.question) <= order_key(&question);
        if reports.get(&node).is_none_or(is_newer) {
            reports.insert(node, ArchiveReport { question, whole });
        }
    }

    /// Another node leads.
    pub(crate) fn forget(&self) {
        self.0.lock().clear();
    }

    /// Who was whole a moment ago, as the leader of this term heard.
    pub(crate) fn lately(&self, term: u64, now: Instant) -> BTreeMap<u64, CompleteArchive> {
        let reports = self.0.lock();
        let counts = |question: &StatusPoll| {
            question.term == term && now.saturating_duration_since(question.at) <= LATELY
        };
        let recent = reports.iter().filter(|(_, report)| counts(&report.question));
        recent.filter_map(|(id, report)| Some((*id, report.whole?))).collect()
    }
}

/// Since when none of the voters is known to be whole.
#[derive(Debug, Default)]
pub(crate) struct IncompleteSince(Option<Instant>);

impl IncompleteSince {
    /// Whether that has been so for too long to wait for it. The time in which the leader's own archive is not open does
    /// not count: after all have started at once, nobody knows yet.
    pub(crate) fn is_whole(&mut self, is_open: bool, is_any: bool, now: Instant) -> bool {
        match is_any || !is_open {
            true => self.0 = None,
            false => _ = self.0.get_or_insert(now),
        }
        self.0.is_some_and(|since| now.saturating_duration_since(since) >= NOBODY_MAX)
    }
}

impl Consensus {
    /// Up to where this node's own archive is whole. None: it has a hole.
    pub(crate) fn own_whole(&self) -> Option<u64> {
        // In this order: what a snapshot leaves out is known to be missing before its State is published.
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
    fn a_word_counts_for_a_moment_for_the_leader_that_asked() {
        let (wholes, start) = (ArchiveStatuses::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        wholes.record_response(2, status_poll(3, at(0)), &lead_response(true, Some(990)));
        let whole = CompleteArchive { upto: 990, lag: 10 };
        assert_eq!(wholes.lately(3, at(1_900)), [(2, whole)].into());
        assert_eq!(wholes.lately(3, at(2_100)), [].into(), "it is old");
        assert_eq!(wholes.lately(4, at(100)), [].into(), "another leader heard it");
        wholes.forget();
        assert_eq!(wholes.lately(3, at(100)), [].into());
    }

    #[test]
    fn the_answer_to_the_latest_question_counts() {
        let (wholes, start) = (ArchiveStatuses::default(), Instant::now());
        let later = start + Duration::from_millis(100);
        wholes.record_response(2, status_poll(3, later), &lead_response(false, None));
        wholes.record_response(2, status_poll(3, start), &lead_response(true, Some(1000)));
        assert_eq!(wholes.lately(3, later), [].into(), "it was whole before, and is not now");
        wholes.record_response(2, status_poll(3, later), &lead_response(true, None));
        let older = CompleteArchive { upto: u64::MAX, lag: 0 };
        assert_eq!(wholes.lately(3, later), [(2, older)].into(), "an older program");
    }

    #[test]
    fn that_nobody_is_whole_is_believed_after_a_while() {
        let (mut nobody, start) = (IncompleteSince::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(!nobody.is_whole(true, false, at(0)));
        assert!(!nobody.is_whole(true, false, at(9)));
        assert!(nobody.is_whole(true, false, at(10)));
        assert!(!nobody.is_whole(true, true, at(11)));
        assert!(!nobody.is_whole(true, false, at(12)));
        assert!(!nobody.is_whole(true, false, at(21)));
    }

    #[test]
    fn while_the_archive_opens_nobody_is_given_up() {
        let (mut nobody, start) = (IncompleteSince::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(!nobody.is_whole(false, false, at(0)));
        assert!(!nobody.is_whole(false, false, at(60)));
        assert!(!nobody.is_whole(true, false, at(61)), "it counts from now");
        assert!(nobody.is_whole(true, false, at(71)));
    }
}
