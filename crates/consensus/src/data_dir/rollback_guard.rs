//! Detects a rolled-back data directory: peers remember how far each node's log was durable.
//!
//! A directory restored from an old copy is consistent with itself, including its durable watermark, so only the peers
//! can detect it.
//!
//! ```text
//! a node: so far I hold it for good ─(with its answer)─► leader ─(with its word)─► all, who remember it
//! whoever speaks to a node, or answers its call for a vote, says how far it was ─► its log ended before that: it ends
//! ```
//! What a node holds for good is flushed and applied, so nothing ever takes it back, and ids are never used again:
//! nobody who kept what it acknowledged is turned away. One wrong number would end a node for good: of the others only
//! the leader is heard, and nobody holds more than is committed.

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
/// How often it is written down.
const PERIOD: Duration = Duration::from_secs(10);

/// Up to which entry each node holds the log.
type DurableIndexes = BTreeMap<u64, u64>;

/// What this node remembers of the others, and how far it was itself. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct RollbackGuard(Arc<Inner>);

#[derive(Default)]
struct Inner {
    /// Where the log ended when this node started, or what it said since.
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
    /// Begins with what was written down, and with a log of this node's own that ends there.
    pub(crate) fn begin(&self, folder: &Path, fatal: Fatal, own: u64) {
        let held = read(folder).unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the saved log positions of the other nodes; they will report them again");
            DurableIndexes::default()
        });
        self.0.own.store(own, Ordering::SeqCst);
        *self.0.written.lock() = held.clone();
        *self.0.held.lock() = held;
        let folder = folder.to_owned();
        // A node begins once.
        let _ = self.0.home.set(GuardStorage { folder, fatal });
    }

    /// How far a node was.
    pub(crate) fn held_by(&self, node: u64) -> u64 {
        self.0.held.lock().get(&node).copied().unwrap_or_default()
    }

    /// A node said how far it is, when so much was committed.
    pub(crate) fn record_held(&self, node: u64, upto: u64, committed: u64) {
        let mut held = self.0.held.lock();
        let known = held.entry(node).or_default();
        *known = upto.min(committed).max(*known);
    }

    /// What the leader tells everybody.
    fn all(&self) -> Vec<wire::Held> {
        let held = self.0.held.lock();
        let entries = held.iter().map(|(node, index)| wire::Held { node: *node, index: *index });
        entries.collect()
    }

    /// Somebody remembers how far this node was. When its log ended before that, neither its vote nor its word counts any
    /// more: it has forgotten what it acknowledged, and whom it voted for.
    pub(crate) fn remind(&self, upto: u64) -> Result<(), Status> {
        let own = self.0.own.load(Ordering::SeqCst);
        let Some(home) = self.0.home.get().filter(|_| upto > own) else {
            return Ok(());
        };
        if Mutant::BelieveFolder.is_planted() {
            return Ok(());
        }
        let why = format!(
            "the other nodes saw this node's log reach entry {upto}, but its data folder ends at entry \
             {own}: all of {} was rolled back; {REJOIN}; {RECOVER}",
            home.folder.display()
        );
        divergence::condemn(&home.folder, &home.fatal, DataDirFault::RolledBack(upto), &why);
        Err(Status::failed_precondition("the data folder of this node was rolled back"))
    }

    /// Writes it down when there is news: whoever was away and comes back remembers, too.
    pub(crate) fn save(&self) -> io::Result<()> {
        let Some(home) = self.0.home.get() else {
            return Ok(());
        };
        // In this order: of two who write at once, the last one writes the newest.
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

/// What was written down; nothing at first.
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
    /// Up to which entry this node holds the log for good. Whoever hears it may remind this node of it.
    pub(crate) fn held(&self) -> u64 {
        // In this order: what is applied is never cut off, and what was flushed may be.
        let applied = self.published().applied_index;
        let upto = applied.min((self.0.flushed)());
        self.others().0.own.fetch_max(upto, Ordering::SeqCst);
        upto
    }

    /// How far all nodes are, this one included, as far as the leader knows that has committed so much.
    pub(crate) fn held_to_tell(&self, committed: u64) -> Vec<wire::Held> {
        self.others().record_held(self.node_id(), self.held(), committed);
        self.others().all()
    }

    /// The leader, which has committed so much, said how far the others are. Who is no member any more is forgotten.
    pub(crate) fn hear_held(&self, reported: &[wire::Held], committed: u64) {
        // More than that is no number to cut down: who is a little behind would end for it.
        for one in reported.iter().filter(|one| one.index <= committed) {
            self.others().record_held(one.node, one.index, committed);
        }
        let mut held = self.others().0.held.lock();
        held.retain(|node, _| self.is_member(*node));
    }

    /// Writes down how far the others are, now and then.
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
    fn a_node_ends_that_is_behind_what_others_remember_and_no_other() {
        let folder = tempfile::tempdir().unwrap();
        let (others, messages) = begun(folder.path(), 40);
        assert!(others.remind(0).is_ok(), "an older node remembers nothing");
        assert!(others.remind(40).is_ok());
        assert!(messages.lock().is_empty() && divergence::check(folder.path()).is_ok());
        assert!(others.remind(41).is_err());
        let why = messages.lock().concat();
        assert!(why.contains("entry 41") && why.contains("entry 40") && why.contains("rejoin"), "{why}");
        let refused = divergence::check(folder.path()).unwrap_err().to_string();
        assert!(refused.contains("rolled back") && refused.contains("cluster recover"), "{refused}");
    }

    #[test]
    fn what_was_heard_only_grows_and_is_there_after_a_restart() {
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
        assert_eq!(begun(folder.path(), 0).0.held_by(2), 0, "it is told again");
    }

    #[test]
    fn nobody_holds_more_than_is_committed() {
        let folder = tempfile::tempdir().unwrap();
        let (others, _) = begun(folder.path(), 0);
        others.record_held(2, u64::MAX, 50);
        assert_eq!(others.held_by(2), 50);
    }
}
