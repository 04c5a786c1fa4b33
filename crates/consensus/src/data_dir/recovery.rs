//! Reads a stopped node's data directory for recovery: the newest snapshot and every entry after it.
//!
//! Nobody is left who could say what was committed. What this log holds may have been acknowledged, so all of it
//! counts; what is not in it was acknowledged only if a majority was lost that this node was not in.

use std::io;
use std::path::Path;

use openraft::EntryPayload;
use reeve_domain::{Applied, State, apply};
use reeve_storage::envelope::EnvelopeKey;
use serde::Serialize;

use super::DataDirLock;
use crate::data_dir;
use crate::decode::decode;
use crate::log::LogStore;
use crate::mutant::Mutant;
use crate::release;
use crate::snapshot::SnapshotStore;
use crate::state_machine::divergence;

/// The way back when the others are too few to let a folder's node in again.
pub(crate) const RECOVER: &str = "if no quorum is left, `reeve cluster recover` starts a new cluster from \
     the folder (docs/guides/disaster-recovery.md)";

/// Entries read at once.
const CHUNK: u64 = 1_000;

/// A folder that no process uses, for as long as this lives.
pub struct SurvivingNode {
    pub cluster: String,
    pub node_id: u64,
    /// How far its node once held the log, when the folder was rolled back since.
    pub rolled_back_from: Option<u64>,
    _folder: DataDirLock,
}

impl SurvivingNode {
    /// Takes the folder of a node that was stopped, whoever it is of. One that was rolled back may be the best that is
    /// left; one whose State strayed from the others' never is.
    pub fn take(data_dir: &Path) -> io::Result<SurvivingNode> {
        let rolled_back_from = divergence::rolled_back_from(data_dir)?;
        let (cluster, node_id) = data_dir::owner(data_dir)?;
        let folder = DataDirLock::take(data_dir, &cluster, node_id)?;
        Ok(SurvivingNode { cluster, node_id, rolled_back_from, _folder: folder })
    }
}

/// Log entries that a folder lacks although its node once had them on its disk for good: from this one to that one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct MissingEntries {
    pub from: u64,
    /// None when the durable mark is damaged: nobody can say how many are missing, or whether any are.
    pub to: Option<u64>,
}

/// The State of a folder after everything in its log, and what that log has lost at its end. `heard` is told of each
/// change behind the snapshot, in order.
pub fn read(
    data_dir: &Path,
    cluster: &str,
    sealer: EnvelopeKey,
    mut on_applied: impl FnMut(Applied) -> io::Result<()>,
) -> io::Result<(State, Option<MissingEntries>)> {
    let log = LogStore::open_remains(data_dir, sealer.clone())?;
    let snapshots = SnapshotStore::open(data_dir.join("snapshots"), cluster, sealer)?;
    let (covered, mut state) = match snapshots.best(log.purged()?)? {
        Some((meta, state)) => (meta.last_log_id, state),
        None => (None, State::default()),
    };
    let last = log.last()?.max(covered);
    let lacking = log.lacking(last.as_ref());
    let mut from = covered.map_or(0, |id| id.index + 1);
    // What a later leader overwrote may stand at the end again: of that only what is committed counts.
    let was_overwritten = lacking.zip(last).is_some_and(|(was, last)| was.leader_id > last.leader_id);
    let end = match Mutant::RecoverCommittedOnly.is_planted() {
        true => log.committed_end()?,
        false if was_overwritten => log.committed_end()?.max(from),
        // A log that was put back may hold more entries than its snapshot, of an earlier term: they were cut off since.
        false if last == covered => from,
        false => log.end()?,
    };
    let missing = match lacking {
        Some(was) => Some(MissingEntries { from: end.min(was.index), to: Some(was.index) }),
        None => log.has_damaged_mark().then_some(MissingEntries { from: end, to: None }),
    };
    while from < end {
        let to = end.min(from + CHUNK);
        for entry in log.read(from, to)? {
            let index = entry.log_id.index;
            if index != from {
                let why = format!("log entry {from} is missing; the log continues at {index}");
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
            from += 1;
            let EntryPayload::Normal(payload) = entry.payload else {
                continue;
            };
            let entry = decode(index, &payload.0).map_err(io::Error::other)?;
            on_applied(apply(&mut state, &entry))?;
            release::check(state.cluster.version).map_err(io::Error::other)?;
        }
        if from < to {
            let why = format!("log entry {from} is missing");
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
    }
    Ok((state, missing))
}
