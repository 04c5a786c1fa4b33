//! Computes an upper bound on this node's staleness. The bound is the time since the last contact with the leader,
//! plus the leader's own staleness (the time since a quorum last responded to the leader).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::runtime::time;

/// How many contacts (status messages from the leader) are kept. A contact gives a bound on staleness only once this
/// node has applied the commit index in that contact. So a lagging node needs the older contacts.
const CONTACTS_MAX: usize = 64;

/// The status messages that this node has received from the leader.
///
/// The network may delay a message, so its arrival time does not show its age. Instead, the leader echoes the clock
/// reading that this node last reported. This node treats the message as sent at the time of that reading.
#[derive(Clone)]
pub(crate) struct Freshness {
    contacts: Arc<Mutex<VecDeque<LeaderContact>>>,
    /// The clock reading that each peer last reported.
    clocks: Arc<Mutex<BTreeMap<u64, u64>>>,
    started: Instant,
    /// The value at which `clock_ms` starts counting.
    /// It is random, so that a reading from before a restart is not mistaken for a new reading.
    start_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct LeaderContact {
    term: u64,
    at: Instant,
    /// The highest `at` among this contact and all contacts that arrived before it.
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

    /// This node's clock reading, for the leader to echo.
    pub(crate) fn clock_ms(&self) -> u64 {
        self.start_ms + (time::now() - self.started).as_millis() as u64
    }

    /// The clock reading that each peer last reported.
    pub(crate) fn clocks(&self) -> BTreeMap<u64, u64> {
        self.clocks.lock().clone()
    }

    pub(crate) fn keep_clock(&self, node: u64, clock_ms: u64) {
        self.clocks.lock().insert(node, clock_ms);
    }

    /// Records a leader's status, which holds the commit index and the time since a quorum last responded to the
    /// leader. The status was sent after this node's clock showed `clock_ms`.
    pub(crate) fn record_contact(&self, term: u64, committed_index: u64, quorum_age_ms: u64, clock_ms: u64) {
        if let Some(at) = self.sent_at(clock_ms) {
            self.record_contact_at(term, committed_index, quorum_age_ms, at);
        }
    }

    /// The earliest send time of a message that echoes `clock_ms`. `None` if this node's clock never had that value.
    pub(crate) fn sent_at(&self, clock_ms: u64) -> Option<Instant> {
        let is_own = (self.start_ms..=self.clock_ms()).contains(&clock_ms);
        is_own.then(|| self.started + Duration::from_millis(clock_ms - self.start_ms))
    }

    /// Records a status that was sent no earlier than `at`. The leader records its own status too.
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

    /// The upper bound on the staleness of a state that includes the log up to `applied_index`.
    /// `None` if every contact has a higher commit index.
    pub(crate) fn staleness(&self, applied_index: u64) -> Option<Duration> {
        self.staleness_at(applied_index, time::now())
    }

    fn staleness_at(&self, applied_index: u64, now: Instant) -> Option<Duration> {
        let contacts = self.contacts.lock();
        let mut least: Option<Duration> = None;
        for contact in contacts.iter().rev() {
            // Earlier contacts cannot lower the bound. Usually this stops the loop after the newest contact.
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
    /// The maximum staleness of a view that includes this contact's commit index.
    fn age(&self, now: Instant) -> Duration {
        now.duration_since(self.at) + self.quorum_age
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn staleness_is_the_sum_of_contact_age_and_quorum_age() {
        let (freshness, start) = (Freshness::new(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        assert_eq!(freshness.staleness_at(10, at(0)), None);
        freshness.record_contact_at(1, 10, 50, at(0));
        assert_eq!(freshness.staleness_at(10, at(100)), Some(Duration::from_millis(150)));
        assert_eq!(
            freshness.staleness_at(9, at(100)),
            None,
            "the node has not applied the leader's commit index"
        );
        freshness.record_contact_at(1, 20, 0, at(100));
        assert_eq!(freshness.staleness_at(10, at(100)), Some(Duration::from_millis(150)));
        assert_eq!(freshness.staleness_at(20, at(100)), Some(Duration::ZERO));
        freshness.record_contact_at(0, 99, 0, at(200));
        assert_eq!(
            freshness.staleness_at(99, at(300)),
            Some(Duration::from_millis(200)),
            "a contact from an earlier term is ignored"
        );
    }

    #[test]
    fn a_contact_is_dropped_when_a_later_one_supersedes_it() {
        let freshness = Freshness::new();
        let start = Instant::now() - Duration::from_secs(1);
        let at = |ms| start + Duration::from_millis(ms);
        let kept = || freshness.contacts.lock().len();
        freshness.record_contact_at(1, 10, 50, at(0));
        freshness.record_contact_at(1, 10, 50, at(100));
        assert_eq!(kept(), 1);
        freshness.record_contact_at(1, 12, 0, at(200));
        freshness.record_contact_at(1, 12, 400, at(300));
        assert_eq!(kept(), 3, "a lagging node needs the first contact; the second is fresher than the third");
        let age = |applied| freshness.staleness_at(applied, at(1_000)).map(|age| age.as_millis());
        assert_eq!([9, 10, 12].map(age), [None, Some(950), Some(800)]);
    }

    #[test]
    fn the_freshest_contact_counts_whatever_the_arrival_order() {
        let freshness = Freshness::new();
        let start = Instant::now() - Duration::from_secs(1);
        let at = |ms| start + Duration::from_millis(ms);
        // The second and third messages were delayed in transit.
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
        assert_eq!(freshness.staleness(10), None, "this node's clock never had these readings");
        let clock_ms = freshness.clock_ms();
        std::thread::sleep(Duration::from_millis(30));
        freshness.record_contact(1, 10, 50, clock_ms);
        let age = freshness.staleness(10).unwrap();
        // The age is the 30 ms of sleep plus the 50 ms that the leader reported. Allow 2 ms for rounding.
        assert!(age >= Duration::from_millis(78), "{age:?}");
    }
}
