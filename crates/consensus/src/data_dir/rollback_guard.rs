//! Detects a rolled-back data directory. To do so, every node remembers the highest durable log index of each peer.
//!
//! A directory that was restored from an old copy looks consistent, because its record of the last flushed entry was
//! restored together with the log. So only the peers can detect the rollback.
//!
//! ```text
//! a node's durable index ─(status response)─► leader ─(status)─► all nodes, which save it
//! requests and vote responses carry the index saved for the receiver ─► if its log ends earlier, the receiver stops
//! ```
//! This check never stops a node that kept its data. A node reports only entries that it has both flushed and applied,
//! and Raft never truncates applied entries. Node ids are never reused, so a new node cannot inherit an old node's
//! index.
//!
//! If a peer remembered an index that is too high, a healthy node would be stopped permanently. A follower therefore
//! accepts the other nodes' indexes only from the leader, and only up to the commit index.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use reeve_proto::internal::v1 as wire;
use reeve_storage::files;
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::REJOIN;
use super::recovery::RECOVER;
use crate::mutant::Mutant;
use crate::runtime;
use crate::runtime::time;
use crate::state_machine::divergence;
use crate::state_machine::divergence::DataDirFault;
use crate::{Consensus, Fatal};

const FILE: &str = "others.json";
/// How often the indexes are saved to disk.
const PERIOD: Duration = Duration::from_secs(10);

/// The highest durable log index of each node.
type DurableIndexes = BTreeMap<u64, u64>;

/// The durable log indexes of this node and its peers. All clones share the same indexes.
#[derive(Clone, Default)]
pub(crate) struct RollbackGuard(Arc<Inner>);

#[derive(Default)]
struct Inner {
    /// The end of this node's log at startup, or the highest index that the node has reported since.
    own: AtomicU64,
    held: Mutex<DurableIndexes>,
    written: Mutex<DurableIndexes>,
    home: OnceLock<GuardStorage>,
}

struct GuardStorage {
    folder: PathBuf,
    fatal: Fatal,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct OnDisk {
    held: DurableIndexes,
    crc32c: u32,
}

impl RollbackGuard {
    /// Loads the saved indexes of the peers. `own` is the last index of this node's log.
    pub(crate) fn begin(&self, folder: &Path, fatal: Fatal, own: u64) {
        let held = read(folder).unwrap_or_else(|error| {
            tracing::error!(
                %error,
                "cannot read the saved log positions of the other nodes; the nodes will report their \
                 positions again"
            );
            DurableIndexes::default()
        });
        self.0.own.store(own, Ordering::SeqCst);
        *self.0.written.lock() = held.clone();
        *self.0.held.lock() = held;
        let folder = folder.to_owned();
        // `set` cannot fail, because `begin` is called only once for a node.
        let _ = self.0.home.set(GuardStorage { folder, fatal });
    }

    /// The highest durable index that a node is known to have reported.
    pub(crate) fn held_by(&self, node: u64) -> u64 {
        self.0.held.lock().get(&node).copied().unwrap_or_default()
    }

    /// Records a node's reported index, capped at the commit index.
    pub(crate) fn record_held(&self, node: u64, upto: u64, committed: u64) {
        let mut held = self.0.held.lock();
        let known = held.entry(node).or_default();
        *known = upto.min(committed).max(*known);
    }

    /// All known indexes, for the leader's status message.
    fn all(&self) -> Vec<wire::Held> {
        let held = self.0.held.lock();
        let entries = held.iter().map(|(node, index)| wire::Held { node: *node, index: *index });
        entries.collect()
    }

    /// Stops this node if its log ends before `upto`, the index that a peer remembers for this node.
    ///
    /// Such a node has lost entries that it acknowledged, and may have lost its votes. It must never vote or
    /// acknowledge entries again.
    pub(crate) fn remind(&self, upto: u64) -> Result<(), Status> {
        let own = self.0.own.load(Ordering::SeqCst);
        let Some(home) = self.0.home.get().filter(|_| upto > own) else {
            return Ok(());
        };
        if Mutant::IgnoreRollback.is_injected() {
            return Ok(());
        }
        let why = format!(
            "the other nodes saw this node's log reach entry {upto}, but its data folder ends at entry \
             {own}: all of {} was rolled back; {REJOIN}; {RECOVER}",
            home.folder.display()
        );
        divergence::stop_permanently(&home.folder, &home.fatal, DataDirFault::RolledBack(upto), &why);
        Err(Status::failed_precondition("the data folder of this node was rolled back"))
    }

    /// Saves the indexes if they have changed, so that they survive a restart.
    pub(crate) fn save(&self) -> io::Result<()> {
        let Some(home) = self.0.home.get() else {
            return Ok(());
        };
        // Lock `written` before reading `held`. Otherwise a concurrent caller that read older indexes could write last.
        let mut written = self.0.written.lock();
        let held = self.0.held.lock().clone();
        if *written == held {
            return Ok(());
        }
        let crc32c = sum(&held);
        let note = OnDisk { held, crc32c };
        files::write(&home.folder.join(FILE), &serde_json::to_vec(&note)?)?;
        *written = note.held;
        Ok(())
    }
}

fn sum(held: &DurableIndexes) -> u32 {
    crc32c::crc32c(format!("{held:?}").as_bytes())
}

/// Reads the saved indexes. The result is empty if none were saved yet.
pub(crate) fn read(folder: &Path) -> io::Result<BTreeMap<u64, u64>> {
    let path = folder.join(FILE);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(DurableIndexes::default()),
        Err(error) => return Err(error),
    };
    let damaged = |why: String| {
        let why = format!("{} is damaged: {why}", path.display());
        io::Error::new(io::ErrorKind::InvalidData, why)
    };
    let read: OnDisk = serde_json::from_slice(&bytes).map_err(|error| damaged(error.to_string()))?;
    match sum(&read.held) == read.crc32c {
        true => Ok(read.held),
        false => Err(damaged("its checksum does not match".to_owned())),
    }
}

impl Consensus {
    /// The highest index that is both applied and flushed on this node. Peers remember it, to detect a rollback.
    pub(crate) fn held(&self) -> u64 {
        // Report at most the applied index, because Raft may still truncate later entries, even flushed ones. Read
        // the applied index first: otherwise the flushed index could refer to entries that were replaced between the
        // two reads.
        let applied = self.published().applied_index;
        let upto = applied.min((self.0.flushed)());
        self.others().0.own.fetch_max(upto, Ordering::SeqCst);
        upto
    }

    /// The durable indexes of all nodes, including this leader, for its status message.
    pub(crate) fn durable_indexes_to_send(&self, committed: u64) -> Vec<wire::Held> {
        self.others().record_held(self.node_id(), self.held(), committed);
        self.others().all()
    }

    /// Records the indexes that the leader sent, and forgets nodes that are no longer members.
    pub(crate) fn receive_durable_indexes(&self, reported: &[wire::Held], committed: u64) {
        // Ignore an index that is above the commit index, because it is invalid. Do not record the commit index in
        // its place. The node in question may not have reached the commit index yet, and would then stop as if it had
        // been rolled back.
        for one in reported.iter().filter(|one| one.index <= committed) {
            self.others().record_held(one.node, one.index, committed);
        }
        let mut held = self.others().0.held.lock();
        held.retain(|node, _| self.is_member(*node));
    }

    /// Periodically saves the peers' indexes.
    pub(crate) async fn keep_others(self) {
        let mut beat = time::interval(PERIOD);
        beat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut is_written = true;
        loop {
            beat.tick().await;
            let others = self.others().clone();
            let saved = runtime::spawn_blocking(move || others.save()).await;
            is_written = self.is_written(FILE, saved.unwrap_or(Ok(())), is_written);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begun(folder: &Path, own: u64) -> (RollbackGuard, Arc<Mutex<Vec<String>>>) {
        let messages = Arc::new(Mutex::new(Vec::new()));
        let captured = messages.clone();
        let others = RollbackGuard::default();
        let fatal = Fatal::new(move |why| captured.lock().push(why.to_owned()));
        others.begin(folder, fatal, own);
        (others, messages)
    }

    #[test]
    fn a_node_stops_only_if_peers_remember_a_higher_index() {
        let folder = tempfile::tempdir().unwrap();
        let (others, messages) = begun(folder.path(), 40);
        assert!(others.remind(0).is_ok(), "a peer of an older release sends 0");
        assert!(others.remind(40).is_ok());
        assert!(messages.lock().is_empty() && divergence::check(folder.path()).is_ok());
        assert!(others.remind(41).is_err());
        let why = messages.lock().concat();
        assert!(why.contains("entry 41") && why.contains("entry 40") && why.contains("rejoin"), "{why}");
        let refused = divergence::check(folder.path()).unwrap_err().to_string();
        assert!(refused.contains("rolled back") && refused.contains("cluster recover"), "{refused}");
    }

    #[test]
    fn recorded_indexes_only_grow_and_survive_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let (others, _) = begun(folder.path(), 0);
        for (node, upto) in [(2, 50), (3, 7), (2, 30)] {
            others.record_held(node, upto, 60);
        }
        others.save().unwrap();
        let (again, _) = begun(folder.path(), 0);
        assert_eq!([1, 2, 3].map(|node| again.held_by(node)), [0, 50, 7]);
        fs::write(folder.path().join(FILE), "{}").unwrap();
        assert!(read(folder.path()).unwrap_err().to_string().contains(FILE));
        assert_eq!(begun(folder.path(), 0).0.held_by(2), 0, "a damaged file is ignored");
    }

    #[test]
    fn a_reported_index_is_capped_at_the_commit_index() {
        let folder = tempfile::tempdir().unwrap();
        let (others, _) = begun(folder.path(), 0);
        others.record_held(2, u64::MAX, 50);
        assert_eq!(others.held_by(2), 50);
    }
}
