//! Detects divergence. Periodically, all nodes hash their State at the same log index, and the leader compares the
//! hashes.
//!
//! ```text
//! leader picks an upcoming index ─(status)─► each node clones its State there and hashes it in the background
//! leader compares the hashes ◄─(status response)─┘
//!    └─► a node that differs from the majority is notified, and stops
//! ```
//! The remaining nodes remember that a divergence occurred, so that it is still reported after the diverged node stops.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_domain::State;
use reeve_domain::digest::{Hash, hex};
use reeve_storage::files;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::data_dir::REJOIN;
use crate::runtime::time;
use crate::threads;
use crate::{Consensus, Fatal};

/// The leader picks an index this many entries ahead, so that no node has passed the index when the request arrives.
const AHEAD: u64 = 64;
/// If nothing is applied for this long, the cluster is idle, and the nodes compare at the current index instead.
const QUIET: Duration = Duration::from_secs(2);
const ANSWERS_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Before a diverged leader stops, it waits up to this long for a peer to receive its report of the divergence.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(1);
const CONDEMNED: &str = "diverged.json";

/// This node's data about the current comparison.
#[derive(Clone)]
pub(crate) struct DivergenceCheck(Arc<Inner>);

struct Inner {
    /// The index at which to hash the State, or 0 for none.
    wanted: AtomicU64,
    states: mpsc::Sender<(u64, State)>,
    own: Mutex<Option<StateHash>>,
    /// Leader only: the hashes that the peers reported.
    others: Mutex<BTreeMap<u64, StateHash>>,
    /// Leader only: the diverged nodes, each with the index of the comparison.
    odd: Mutex<BTreeMap<u64, u64>>,
    /// When a divergence was last found, as far as this node knows.
    differed: Mutex<Option<Instant>>,
    /// Leader only: whether a peer has received the report of the divergence.
    is_delivered: AtomicBool,
    folder: PathBuf,
    fatal: Fatal,
}

/// A State's hash at an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateHash {
    pub(crate) index: u64,
    pub(crate) hash: Hash,
}

/// Why a data directory must not be used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DataDirFault {
    /// The directory's State differs from the State of the other nodes at this index.
    Strayed(u64),
    /// The directory was rolled back: its log once reached this index, but now ends earlier. The remaining entries are
    /// correct.
    RolledBack(u64),
}

/// The fields that are read from the marker file. A node refuses to start if its data directory contains this file.
///
/// A marker from an older release has no `flaw` field. Such a marker always means that the directory has diverged.
#[derive(Deserialize)]
struct FaultMarker {
    flaw: DataDirFault,
    crc32c: u32,
}

/// The result of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DivergenceOutcome {
    Same,
    /// These nodes differ from the majority.
    Odd(Vec<u64>),
    /// The hashes differ, and no hash was reported by a majority of the voters.
    Torn,
}

/// Compares the reported hashes. `voters` is the total number of voters.
pub(crate) fn compare_hashes(answers: &BTreeMap<u64, Hash>, voters: usize) -> DivergenceOutcome {
    let mut counts: BTreeMap<Hash, usize> = BTreeMap::new();
    for hash in answers.values() {
        *counts.entry(*hash).or_default() += 1;
    }
    if counts.len() <= 1 {
        return DivergenceOutcome::Same;
    }
    let Some((right, _)) = counts.iter().find(|(_, count)| **count > voters / 2) else {
        return DivergenceOutcome::Torn;
    };
    let odd = answers.iter().filter(|(_, hash)| *hash != right);
    DivergenceOutcome::Odd(odd.map(|(node, _)| *node).collect())
}

impl DivergenceCheck {
    /// Starts the low-priority thread that hashes States.
    pub(crate) fn start(folder: &Path, fatal: Fatal) -> io::Result<DivergenceCheck> {
        let (states, waiting) = mpsc::channel::<(u64, State)>();
        let compare = DivergenceCheck(Arc::new(Inner {
            wanted: AtomicU64::new(0),
            states,
            own: Mutex::default(),
            others: Mutex::default(),
            odd: Mutex::default(),
            differed: Mutex::default(),
            is_delivered: AtomicBool::new(false),
            folder: folder.to_owned(),
            fatal,
        }));
        let inner = Arc::downgrade(&compare.0);
        // The thread exits when the last handle is dropped.
        let work = move || {
            threads::step_back();
            for (index, state) in waiting {
                let hash = state.hash_in_pieces(threads::yield_cpu);
                let Some(inner) = inner.upgrade() else { return };
                *inner.own.lock() = Some(StateHash { index, hash });
            }
        };
        std::thread::Builder::new().name("compare".to_owned()).spawn(work)?;
        Ok(compare)
    }

    /// Whether the State is to be hashed once this entry is applied.
    pub(crate) fn is_wanted(&self, index: u64) -> bool {
        index > 0 && self.wanted() == index
    }

    /// Clones the State, which is cheap, and queues it for hashing.
    pub(crate) fn take(&self, index: u64, state: &State) {
        // The hashing thread exits only when the node stops.
        let _ = self.0.states.send((index, state.clone()));
    }

    pub(crate) fn wanted(&self) -> u64 {
        self.0.wanted.load(Ordering::Relaxed)
    }

    pub(crate) fn own(&self) -> Option<StateHash> {
        *self.0.own.lock()
    }

    pub(crate) fn record_hash(&self, node: u64, mark: StateHash) {
        self.0.others.lock().insert(node, mark);
    }

    /// The index at which a node was found to have diverged, or 0.
    pub(crate) fn odd_at(&self, node: u64) -> u64 {
        self.0.odd.lock().get(&node).copied().unwrap_or_default()
    }

    /// Records that a divergence was found at this time.
    pub(crate) fn note_differed(&self, at: Instant) {
        let mut last = self.0.differed.lock();
        *last = (*last).max(Some(at));
    }

    /// The time since a divergence was last found, if ever.
    pub(crate) fn differed(&self) -> Option<Duration> {
        let last = *self.0.differed.lock();
        last.map(|at| time::now().saturating_duration_since(at))
    }

    /// Records that a peer has received the report of the divergence.
    pub(crate) fn mark_delivered(&self) {
        self.0.is_delivered.store(true, Ordering::Relaxed);
    }

    /// Stops this node permanently, because its State differs from the majority's.
    pub(crate) fn stop_permanently(&self, index: u64) {
        let own = self.own().map(|mark| hex(&mark.hash)).unwrap_or_default();
        let why = format!(
            "this node's state differs from the others' at log entry {index} (its hash here is {own}); {REJOIN}"
        );
        stop_permanently(&self.0.folder, &self.0.fatal, DataDirFault::Strayed(index), &why);
    }
}

impl DataDirFault {
    fn sum(self) -> u32 {
        crc32c::crc32c(format!("{self:?}").as_bytes())
    }
}

/// Stops this node permanently. Writes a marker file that prevents a restart on this data directory, then exits.
pub(crate) fn stop_permanently(folder: &Path, fatal: &Fatal, flaw: DataDirFault, why: &str) {
    let text = serde_json::json!({ "flaw": flaw, "why": why, "crc32c": flaw.sum() }).to_string();
    if let Err(error) = files::write(&folder.join(CONDEMNED), text.as_bytes()) {
        tracing::error!(%error, "cannot write the marker that keeps this diverged node from restarting");
    }
    fatal.raise(why);
}

/// Fails if the directory is marked as diverged or rolled back.
pub(crate) fn check(folder: &Path) -> io::Result<()> {
    let file = folder.join(CONDEMNED);
    match std::fs::read(&file) {
        Ok(text) => {
            let text = String::from_utf8_lossy(&text);
            let why = format!("{} prevents this node from starting: {text}; {REJOIN}", file.display());
            Err(io::Error::new(io::ErrorKind::InvalidData, why))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// If the directory is marked as rolled back, returns the index that its log once reached. Returns `None` if the
/// directory has no marker. Fails if it is marked as diverged.
pub(crate) fn rolled_back_from(folder: &Path) -> io::Result<Option<u64>> {
    let Err(refused) = check(folder) else {
        return Ok(None);
    };
    let text = std::fs::read(folder.join(CONDEMNED))?;
    let note: Option<FaultMarker> = serde_json::from_slice(&text).ok();
    let note = note.filter(|note| note.crc32c == note.flaw.sum());
    match note.map(|note| note.flaw) {
        Some(DataDirFault::RolledBack(held)) => Ok(Some(held)),
        _ => Err(refused),
    }
}

impl Consensus {
    /// The time since a divergence was last found, as far as this node knows.
    pub fn differed(&self) -> Option<Duration> {
        self.compare().differed()
    }

    /// Handles two fields of the leader's status. `wanted` is the index at which to hash the State. `odd_at` is the
    /// index at which this node diverged, or 0 if the leader found no divergence on this node.
    pub(crate) fn receive_comparison(&self, wanted: u64, odd_at: u64) {
        if odd_at > 0 {
            return self.compare().stop_permanently(odd_at);
        }
        if wanted != self.compare().wanted() {
            self.want(wanted);
        }
    }

    /// Records when the last divergence was found, according to the leader's status.
    /// The divergence was found `age_ms` before `sent_at`, the time when the leader sent the status.
    pub(crate) fn receive_divergence_age(&self, age_ms: Option<u64>, sent_at: Instant) {
        let at = age_ms.and_then(|ms| sent_at.checked_sub(Duration::from_millis(ms)));
        if let Some(at) = at {
            self.compare().note_differed(at);
        }
    }

    fn want(&self, index: u64) {
        self.compare().0.wanted.store(index, Ordering::Relaxed);
        let published = self.published();
        if published.applied_index == index {
            self.compare().take(index, &published.state);
        }
    }

    /// Runs a comparison periodically while this node is the leader.
    pub(crate) async fn keep_comparing(self) {
        let mut beat = time::interval(self.compare_period());
        beat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        beat.tick().await;
        loop {
            beat.tick().await;
            if self.is_leader() {
                self.compare_once().await;
            }
        }
    }

    async fn compare_once(&self) {
        let mut index = self.published().applied_index + AHEAD;
        self.want(index);
        if !self.comes_to(index).await {
            index = self.published().applied_index;
            self.want(index);
        }
        let voters = self.voters();
        let complete = || self.answers(index).len() == voters.len();
        self.until(ANSWERS_MAX, complete).await;
        let answers = self.answers(index);
        let found = compare_hashes(&answers, voters.len());
        if found != DivergenceOutcome::Same {
            // No peer knows of this divergence yet.
            self.compare().0.is_delivered.store(false, Ordering::Relaxed);
            self.compare().note_differed(time::now());
        }
        match found {
            DivergenceOutcome::Same => {
                tracing::debug!(index, nodes = answers.len(), "the nodes' states match")
            }
            DivergenceOutcome::Torn => {
                tracing::error!(index, ?answers, "the nodes' states differ, and no majority agrees on one")
            }
            DivergenceOutcome::Odd(nodes) => {
                tracing::error!(
                    index,
                    ?nodes,
                    "the state on these nodes differs from the majority; stopping these nodes"
                );
                if nodes.contains(&self.node_id()) {
                    // Report the divergence to the peers before this leader stops.
                    self.send_status();
                    let is_delivered = || self.compare().0.is_delivered.load(Ordering::Relaxed);
                    self.until(DELIVERY_TIMEOUT, is_delivered).await;
                    return self.compare().stop_permanently(index);
                }
                let odd = nodes.into_iter().map(|node| (node, index)).collect();
                *self.compare().0.odd.lock() = odd;
            }
        }
    }

    fn own_hash(&self, index: u64) -> Option<Hash> {
        self.compare().own().filter(|mark| mark.index == index).map(|mark| mark.hash)
    }

    /// The hashes that the voters have reported so far for an index.
    fn answers(&self, index: u64) -> BTreeMap<u64, Hash> {
        let others = self.compare().0.others.lock().clone();
        let at = others.into_iter().filter(|(_, mark)| mark.index == index);
        let own = self.own_hash(index).map(|hash| (self.node_id(), hash));
        let voters = self.voters();
        at.map(|(node, mark)| (node, mark.hash))
            .chain(own)
            .filter(|(node, _)| voters.contains(node))
            .collect()
    }

    /// Waits until this node has hashed its State at `index`. Returns false if the log stops advancing first.
    async fn comes_to(&self, index: u64) -> bool {
        let (mut at, mut since) = (0, time::now());
        while self.own_hash(index).is_none() {
            let applied = self.published().applied_index;
            if applied != at {
                (at, since) = (applied, time::now());
            } else if since.elapsed() > QUIET {
                return false;
            }
            time::sleep(POLL_INTERVAL).await;
        }
        true
    }

    pub(crate) async fn until(&self, timeout: Duration, holds: impl Fn() -> bool) -> bool {
        let end = time::now() + timeout;
        while time::now() < end {
            if holds() {
                return true;
            }
            time::sleep(POLL_INTERVAL).await;
        }
        holds()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answers(of: &[(u64, u8)]) -> BTreeMap<u64, Hash> {
        of.iter().map(|(node, byte)| (*node, [*byte; 32])).collect()
    }

    #[test]
    fn a_node_that_differs_from_the_majority_has_diverged() {
        assert_eq!(compare_hashes(&answers(&[(1, 7), (2, 7), (3, 7)]), 3), DivergenceOutcome::Same);
        assert_eq!(compare_hashes(&answers(&[(1, 7)]), 3), DivergenceOutcome::Same);
        assert_eq!(compare_hashes(&answers(&[(1, 7), (2, 8), (3, 7)]), 3), DivergenceOutcome::Odd(vec![2]));
        assert_eq!(
            compare_hashes(&answers(&[(1, 7), (2, 8)]), 3),
            DivergenceOutcome::Torn,
            "the third voter has not reported"
        );
        assert_eq!(compare_hashes(&answers(&[(1, 7), (2, 8), (3, 9)]), 3), DivergenceOutcome::Torn);
        let five = answers(&[(1, 7), (2, 8), (3, 7), (4, 7), (5, 9)]);
        assert_eq!(compare_hashes(&five, 5), DivergenceOutcome::Odd(vec![2, 5]));
        assert_eq!(
            compare_hashes(&answers(&[(1, 7), (2, 8), (3, 7)]), 5),
            DivergenceOutcome::Torn,
            "two of five are not a majority"
        );
    }

    #[test]
    fn a_marked_data_directory_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        check(folder.path()).unwrap();
        std::fs::write(folder.path().join(CONDEMNED), "it differed").unwrap();
        let refused = check(folder.path()).unwrap_err().to_string();
        assert!(refused.contains("it differed"), "{refused}");
    }
}
