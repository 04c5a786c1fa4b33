//! Tracks requests that are in the leader's log but not yet applied.
//!
//! Their outcome is unknown, so the leader must not report such a request as refused.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use parking_lot::Mutex;
use reeve_domain::{Entry, digest};

/// The requests in flight. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct InFlightRequests(Arc<Inner>);

#[derive(Default)]
struct Inner {
    hasher: RandomState,
    written: Mutex<TermRequests>,
}

/// The hashes of one term's requests.
/// A hash collision is harmless: at worst, a request is retried until the colliding request has been applied.
#[derive(Default)]
struct TermRequests {
    term: u64,
    requests: HashSet<u64>,
}

impl InFlightRequests {
    /// Records a request that is about to be appended, and forgets the requests of earlier terms.
    ///
    /// Forgetting them is safe. A leader refuses requests only after it has committed an entry of its own term (see
    /// `Consensus::refuse`). By then, the requests of earlier terms have been applied or truncated.
    pub(crate) fn write(&self, term: u64, entry: &Entry) {
        let hash = self.hash(entry);
        let mut written = self.0.written.lock();
        if written.term != term {
            *written = TermRequests { term, requests: HashSet::new() };
        }
        written.requests.insert(hash);
    }

    /// Hashes an applied entry. Returns `None` if no requests are tracked, which is the usual case on a follower.
    pub(crate) fn hash_if_any(&self, entry: &Entry) -> Option<u64> {
        let is_any = !self.0.written.lock().requests.is_empty();
        is_any.then(|| self.hash(entry))
    }

    /// Forgets applied requests. Call this after publishing the State that holds their outcomes.
    pub(crate) fn settled(&self, hashes: impl Iterator<Item = u64>) {
        let mut written = self.0.written.lock();
        for hash in hashes {
            written.requests.remove(&hash);
        }
    }

    /// Whether an earlier attempt of the same request may still be applied.
    pub(crate) fn holds(&self, entry: &Entry) -> bool {
        let hash = self.hash(entry);
        self.0.written.lock().requests.contains(&hash)
    }

    /// Hashes the actor and the request id, or the actor and the command if there is no id.
    fn hash(&self, entry: &Entry) -> u64 {
        let who = entry.actor.name();
        match &entry.request {
            Some(request) => self.0.hasher.hash_one((who, &request.id)),
            None => self.0.hasher.hash_one((who, digest::of(&entry.command))),
        }
    }
}

#[cfg(test)]
mod tests {
    use reeve_domain::audit::Seed;
    use reeve_domain::machine::request::Key;
    use reeve_domain::{Actor, Command, RequestId, Stamp};

    use super::*;

    fn entry(who: &str, id: Option<&str>) -> Entry {
        Entry {
            format: 1,
            stamp: Stamp(1),
            actor: Actor::Principal(who.to_owned()),
            principal_rev: 1,
            policy_rev: 1,
            request: id.map(|id| Key { id: RequestId::parse(id).unwrap(), hash: [7; 32] }),
            seed: Seed::default(),
            command: Command::RevokePrincipal { principal: "x".to_owned() },
        }
    }

    #[test]
    fn a_request_is_in_flight_from_append_until_it_is_published() {
        let under_way = InFlightRequests::default();
        let (one, other) = (entry("ann", Some("r-1")), entry("ann", Some("r-2")));
        under_way.write(3, &one);
        assert!(under_way.holds(&one) && !under_way.holds(&other));
        assert!(!under_way.holds(&entry("ben", Some("r-1"))), "another actor's request is distinct");
        assert!(!under_way.holds(&entry("ann", None)));
        under_way.write(3, &entry("ann", None));
        assert!(under_way.holds(&entry("ann", None)), "a request without an id is identified by its command");
        under_way.write(3, &other);
        let hash = under_way.hash_if_any(&one);
        under_way.settled(hash.into_iter());
        assert!(!under_way.holds(&one) && under_way.holds(&other));
        under_way.write(4, &one);
        assert!(!under_way.holds(&other), "requests of an earlier term are forgotten");
    }
}
