//! The invariants that every run must satisfy.
//!
//! Every command that changes something gets its own revision, and every response and view carries a revision. So the
//! order of all events is known, and each check is a simple comparison.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_domain::values::Name;
use reeve_domain::{Answer, Applied, Refusal, Revision, State};

use super::environment::executor::now_ns;
use super::history::tell;
use crate::Committed;

/// Checks observations against the invariants. The observations come from the nodes, from the clients, and from the
/// verification at the end of a run.
#[derive(Clone, Default)]
pub struct Oracle(Arc<Mutex<Observations>>);

#[derive(Default)]
struct Observations {
    /// The first violation found.
    wrong: Option<String>,
    /// For each leader, identified by (term, node): how many times the node had started when it became leader. The
    /// count reveals a leader that restarts and then wrongly resumes leading in its old term.
    leaders: BTreeMap<(u64, u64), u64>,
    applied: BTreeMap<u64, Arc<Applied>>,
    /// A timeline of (time in ns, revision). Each pair gives the highest revision that any client had seen by that
    /// time.
    acked_revisions: Vec<(u64, u64)>,
    /// The regions whose creation was acknowledged to a client, each with the revision of that write.
    acked: BTreeMap<Name, u64>,
    answers: BTreeMap<String, Committed>,
}

impl Oracle {
    pub fn wrong(&self) -> Option<String> {
        self.0.lock().wrong.clone()
    }

    pub fn fail(&self, why: String) {
        tell(format!("WRONG: {why}"));
        self.0.lock().wrong.get_or_insert(why);
    }

    /// The highest revision that any client has seen so far.
    pub fn floor(&self) -> u64 {
        self.0.lock().acked_revisions.last().map_or(0, |(_, revision)| *revision)
    }

    fn raise(&self, revision: u64) {
        let floor = self.floor();
        self.0.lock().acked_revisions.push((now_ns(), revision.max(floor)));
    }

    /// Records that a node is the leader in `term`. `life` is the number of times that the node has started.
    ///
    /// Two nodes may lead one after the other in the same term. Unlike standard Raft, openraft identifies a leader by
    /// the pair (term, node), not by the term alone.
    pub fn leads(&self, term: u64, leader: u64, life: u64) {
        let known = *self.0.lock().leaders.entry((term, leader)).or_insert(life);
        if known != life {
            self.fail(format!(
                "node {leader} led twice in term {term}: after start number {known} and after start number {life}"
            ));
        }
    }

    /// Records that a node applied a command, and checks that all nodes apply the same change at each revision.
    pub fn applied(&self, node: u64, applied: &Arc<Applied>) {
        if applied.record.is_none() {
            return;
        }
        let revision = applied.revision.0;
        let known = self.0.lock().applied.entry(revision).or_insert(applied.clone()).clone();
        if known != *applied {
            self.fail(format!("node {node} and the others applied different changes at revision {revision}"));
        }
    }

    /// Checks a write's result. `floor` is the value of `floor()` before the client's first attempt.
    pub fn answered(&self, request: &str, committed: &Committed, floor: u64, unique: bool) {
        let known = self.0.lock().answers.get(request).cloned();
        if let Some(known) = known {
            if known != *committed {
                self.fail(format!("{request} got two different results: {known:?}, then {committed:?}"));
            }
            return;
        }
        self.0.lock().answers.insert(request.to_owned(), committed.clone());
        let revision = committed.revision.0;
        match &committed.outcome {
            Ok(Answer::Region(name)) => {
                if revision <= floor {
                    self.fail(format!("{request} got revision {revision}, but began after revision {floor}"));
                }
                let twin = {
                    let mut book = self.0.lock();
                    book.acked.insert(name.clone(), revision);
                    let same = |(other, at): (&Name, &u64)| {
                        (*at == revision && other != name).then(|| other.clone())
                    };
                    book.acked.iter().find_map(same)
                };
                if let Some(twin) = twin {
                    self.fail(format!(
                        "{} and {} both got revision {revision}",
                        twin.as_str(),
                        name.as_str()
                    ));
                }
                self.raise(revision);
            }
            Err(Refusal::AlreadyExists(_)) if !unique => {}
            Err(refusal) if unique => self.fail(format!("{request} was refused: {refusal}")),
            _ => {}
        }
    }

    /// Checks a linearizable read. `floor` is the value of `floor()` when the read began.
    pub fn read(&self, node: u64, state: &State, floor: u64) {
        let revision = state.revision.0;
        if revision < floor {
            self.fail(format!(
                "a linearizable read at node {node} saw revision {revision}, but a client had already seen {floor}"
            ));
        }
        self.holds(node, state);
        self.raise(revision);
    }

    /// Checks that a view is no staler than the `age` that its node reported.
    pub fn aged(&self, node: u64, state: &State, age: Duration, started_ns: u64) {
        let before = started_ns.saturating_sub(age.as_nanos() as u64);
        let owed = {
            let book = self.0.lock();
            let behind = book.acked_revisions.partition_point(|(at, _)| *at < before);
            behind.checked_sub(1).map_or(0, |at| book.acked_revisions[at].1)
        };
        let revision = state.revision.0;
        if revision < owed {
            self.fail(format!(
                "node {node} reports revision {revision} as at most {age:?} stale, but a client saw {owed} before that"
            ));
        }
        self.holds(node, state);
    }

    /// Checks a State against the acknowledged writes. The State must contain every acknowledged write up to
    /// `state.revision`, and no later write.
    pub fn holds(&self, node: u64, state: &State) {
        let (wrong, is_known) = {
            let book = self.0.lock();
            let odd = |(name, at): (&Name, &u64)| {
                let is_there = state.regions.contains_key(name);
                (is_there != (state.revision >= Revision(*at))).then(|| (name.clone(), *at, is_there))
            };
            (book.acked.iter().find_map(odd), book.acked.len())
        };
        if let Some((name, at, is_there)) = wrong {
            let (name, revision) = (name.as_str(), state.revision.0);
            let what = if is_there { "holds" } else { "lacks" };
            self.fail(format!(
                "node {node} at revision {revision} {what} {name}, written at revision {at} ({is_known} writes checked)"
            ));
        }
    }

    pub fn acknowledged(&self) -> usize {
        self.0.lock().acked.len()
    }
}
