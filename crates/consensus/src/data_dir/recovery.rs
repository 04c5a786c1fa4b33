//! Reads a stopped node's data directory for recovery: the newest snapshot and every entry after it.
//!
//! Without a quorum, recovery cannot tell which entries were committed. Any entry in this log may have been
//! acknowledged to a client, so recovery applies all of them. An acknowledged entry is lost only if the majority that
//! stored it did not include this node.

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

/// Advice for an operator whose node cannot rejoin because the cluster has lost its quorum.
pub(crate) const RECOVER: &str = "if no quorum is left, `reeve cluster recover` starts a new cluster from \
     the folder (docs/guides/recover-registry.md)";

/// The number of log entries to read at a time.
const CHUNK: u64 = 1_000;

/// A stopped node's data directory, which stays locked until this value is dropped.
pub struct SurvivingNode {
    pub cluster: String,
    pub node_id: u64,
    /// Set if the directory was rolled back to an older copy. Holds the log index that the node had reached before the
    /// rollback.
    pub rolled_back_from: Option<u64>,
    _folder: DataDirLock,
}

impl SurvivingNode {
    /// Locks a stopped node's directory, whichever node it belongs to.
    ///
    /// A directory that was rolled back to an older copy is accepted, since it may be the best copy left. A directory
    /// is refused if its replicated state diverged from the state on the other nodes.
    pub fn take(data_dir: &Path) -> io::Result<SurvivingNode> {
        let rolled_back_from = divergence::rolled_back_from(data_dir)?;
        let (cluster, node_id) = data_dir::owner(data_dir)?;
        let folder = DataDirLock::take(data_dir, &cluster, node_id)?;
        Ok(SurvivingNode { cluster, node_id, rolled_back_from, _folder: folder })
    }
}

/// An inclusive range of log entries that were once durable on this node and are now missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct MissingEntries {
    pub from: u64,
    /// `None` if the file that records how far the log was flushed (the durable watermark) is damaged. In that case it
    /// is unknown whether any entries are missing.
    pub to: Option<u64>,
}

/// Applies the log's entries to the snapshot, and calls `on_applied` for each change, in order.
/// Returns the resulting State, and the range of entries that are missing from the end of the log.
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
    // If the log has lost flushed entries, `lacking` is the id of the last lost entry. That id may have a later term
    // than the log's last entry. The log is then an older copy, and a later leader may have overwritten the entries
    // at its end. In that case, apply only the committed entries.
    let was_overwritten = lacking.zip(last).is_some_and(|(was, last)| was.leader_id > last.leader_id);
    let end = match Mutant::RecoverCommittedOnly.is_injected() {
        true => log.committed_end()?,
        false if was_overwritten => log.committed_end()?.max(from),
        // No entry in the log has a greater id than the snapshot's last entry. Ids are ordered by term first, so any
        // log entry with a higher index is from an earlier term. A later leader has replaced such entries, so do not
        // apply them.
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
