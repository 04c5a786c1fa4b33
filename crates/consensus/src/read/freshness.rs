//! Bounds this node's staleness: time since the last leader contact, plus the leader's own staleness.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::runtime::time;

/// Words of the leader that are kept until this node has applied what they speak of.
const CONTACTS_MAX: usize = 64;

/// What the leader told this node.
///
/// The network may hold a word back for a while. So the leader sends each node's own clock back, as the node last
/// told it: a word is as old as the clock in it, however long it travelled.
#[derive(Clone)]
pub(crate) struct Freshness {
    contacts: Arc<Mutex<VecDeque<LeaderContact>>>,
    /// The other nodes' clocks, as they last told them.
    clocks: Arc<Mutex<BTreeMap<u64, u64>>>,
    started: Instant,
    /// What this node's clock began with: by chance, so that another life's clock is not mistaken for this one's.
    start_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct LeaderContact {
    term: u64,
    at: Instant,
    /// No word up to this one was said later.
    latest: Instant,
    committed_index: u64,
    quorum_age: Duration,
}

impl Freshness {
    pub(crate) fn new() -> Freshness {
        Freshness {
            contacts: Arc::default(),
            clocks: Arc::default(),
            started: time::now(),
            start_ms: 1 + u64::from(rand::random::<u32>()),
        }
    }

    /// This node's clock, for the leader to send back.
    pub(crate) fn clock_ms(&self) -> u64 {
        self.start_ms + (time::now() - self.started).as_millis() as u64
    }

    /// The other nodes' clocks, as they last told them.
    pub(crate) fn clocks(&self) -> BTreeMap<u64, u64> {
        self.clocks.lock().clone()
    }

    pub(crate) fn keep_clock(&self, node: u64, clock_ms: u64) {
        self.clocks.lock().insert(node, clock_ms);
    }

    /// The leader of `term` had committed so far when a quorum last answered it, so long ago. It said so after this
    /// node's clock stood at `clock_ms`.
    pub(crate) fn record_contact(&self, term: u64, committed_index: u64, quorum_age_ms: u64, clock_ms: u64) {
        if let Some(at) = self.sent_at(clock_ms) {
            self.record_contact_at(term, committed_index, quorum_age_ms, at);
        }
    }

    /// When a word was said, at the earliest, that carries this clock. None: this node's never stood there.
    pub(crate) fn sent_at(&self, clock_ms: u64) -> Option<Instant> {
        let is_own = (self.start_ms..=self.clock_ms()).contains(&clock_ms);
        is_own.then(|| self.started + Duration::from_millis(clock_ms - self.start_ms))
    }

    /// A word that was said no earlier than `at`. A leader hears its own, too.
    pub(crate) fn record_contact_at(&self, term: u64, committed_index: u64, quorum_age_ms: u64, at: Instant) {
        let mut contacts = self.contacts.lock();
        if contacts.back().is_some_and(|last| term < last.term) {
            return;
        }
        let contact = LeaderContact {
            term,
            at,
            latest: contacts.back().map_or(at, |last| last.latest.max(at)),
            committed_index,
            quorum_age: Duration::from_millis(quorum_age_ms),
        };
        let now = time::now();
        contacts.retain(|known| known.committed_index < committed_index || known.age(now) < contact.age(now));
        if contacts.len() == CONTACTS_MAX {
            contacts.pop_front();
        }
        contacts.push_back(contact);
    }

    /// The bound for a node that has applied so far; none when it heard nothing that it has applied.
    pub(crate) fn staleness(&self, applied_index: u64) -> Option<Duration> {
        self.staleness_at(applied_index, time::now())
    }

    fn staleness_at(&self, applied_index: u64, now: Instant) -> Option<Duration> {
        let contacts = self.contacts.lock();
        let mut least: Option<Duration> = None;
        for contact in contacts.iter().rev() {
            // Nearly always the last word is all that a read has to look at.
            if least.is_some_and(|least| least <= now.duration_since(contact.latest)) {
                break;
            }
            if contact.committed_index <= applied_index {
                least = least.into_iter().chain([contact.age(now)]).min();
            }
        }
        least
    }
}

impl LeaderContact {
    /// How old a view is, at the most, that holds what this word speaks of.
    fn age(&self, now: Instant) -> Duration {
        now.duration_since(self.at) + self.quorum_age
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_is_as_old_as_the_silence_and_what_the_leader_admits() {
        let (freshness, start) = (Freshness::new(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        assert_eq!(freshness.staleness_at(10, at(0)), None);
        freshness.record_contact_at(1, 10, 50, at(0));
        assert_eq!(freshness.staleness_at(10, at(100)), Some(Duration::from_millis(150)));
        assert_eq!(freshness.staleness_at(9, at(100)), None, "it has not applied what the leader spoke of");
        freshness.record_contact_at(1, 20, 0, at(100));
        assert_eq!(freshness.staleness_at(10, at(100)), Some(Duration::from_millis(150)));
        assert_eq!(freshness.staleness_at(20, at(100)), Some(Duration::ZERO));
        freshness.record_contact_at(0, 99, 0, at(200));
        assert_eq!(
            freshness.staleness_at(99, at(300)),
            Some(Duration::from_millis(200)),
            "an old leader is not heard"
        );
    }

    #[test]
    fn a_word_is_kept_only_while_no_later_one_says_more() {
        let freshness = Freshness::new();
        let start = Instant::now() - Duration::from_secs(1);
        let at = |ms| start + Duration::from_millis(ms);
        let kept = || freshness.contacts.lock().len();
        freshness.record_contact_at(1, 10, 50, at(0));
        freshness.record_contact_at(1, 10, 50, at(100));
        assert_eq!(kept(), 1);
        freshness.record_contact_at(1, 12, 0, at(200));
        freshness.record_contact_at(1, 12, 400, at(300));
        assert_eq!(kept(), 3, "one that is behind may need the first, and the last says less");
        let age = |applied| freshness.staleness_at(applied, at(1_000)).map(|age| age.as_millis());
        assert_eq!([9, 10, 12].map(age), [None, Some(950), Some(800)]);
    }

    #[test]
    fn the_youngest_word_counts_wherever_it_stands() {
        let freshness = Freshness::new();
        let start = Instant::now() - Duration::from_secs(1);
        let at = |ms| start + Duration::from_millis(ms);
        // The second and the third were held back on their way.
        for (index, sent_ms) in [(10, 500), (11, 100), (12, 200)] {
            freshness.record_contact_at(1, index, 0, at(sent_ms));
        }
        assert_eq!(freshness.staleness_at(12, at(600)), Some(Duration::from_millis(100)));
    }

    #[test]
    fn a_contact_is_as_old_as_the_clock_reading_that_it_echoes() {
        let freshness = Freshness::new();
        freshness.record_contact(1, 10, 0, 0);
        freshness.record_contact(1, 10, 0, freshness.start_ms - 1);
        freshness.record_contact(1, 10, 0, freshness.clock_ms() + 60_000);
        assert_eq!(freshness.staleness(10), None, "a clock that this node never had");
        let clock_ms = freshness.clock_ms();
        std::thread::sleep(Duration::from_millis(30));
        freshness.record_contact(1, 10, 50, clock_ms);
        let age = freshness.staleness(10).unwrap();
        // The 30 ms of sleep and the 50 ms that the leader reported, less rounding.
        assert!(age >= Duration::from_millis(78), "{age:?}");
    }
}
