//! Truncates a log that openraft would leave in the way of a snapshot. See docs/contributing/decisions/0001.

use openraft::alias::SnapshotOf;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, SnapshotResponse};

use crate::mutant::Mutant;
use crate::snapshot::SnapshotFile;
use crate::types::{C, LogId, Raft, Vote, log_id};

/// Takes a snapshot, and returns when a crash cannot take away what is in it.
pub(crate) async fn install(
    raft: &Raft,
    vote: Vote,
    snapshot: SnapshotOf<C, SnapshotFile>,
) -> Result<SnapshotResponse<C>, RaftError<C>> {
    let last = snapshot.meta.last_log_id;
    if let Some(last) = last.filter(|_| !Mutant::KeepLaterTail.is_planted()) {
        raft.append_entries(beat(vote, Some(last), Some(last))).await?.ok();
        cut_later_tail(raft, vote, last).await?;
    }
    Ok(raft.install_full_snapshot(vote, snapshot).await?)
}

/// A log that ends before a snapshot does may end with entries of a later leader than the snapshot's last, which were
/// never committed. Left there they would count as the log's end, and nothing could be appended behind the snapshot.
///
/// The node must have been told that `last` is committed: then whatever takes their place meanwhile is committed as it
/// comes, and is not cut.
async fn cut_later_tail(raft: &Raft, vote: Vote, last: LogId) -> Result<(), RaftError<C>> {
    let first = raft.with_raft_state(move |state| {
        let uncommitted = state.local_committed().map_or(0, |id| id.index + 1)..=last.index;
        let mut ids = uncommitted.map_while(|index| state.log_ids.get(index));
        ids.find(|id| *id > last)
    });
    if let Some(first) = first.await? {
        // A log is cut where it has another entry than its leader says, and no leader has written this one.
        let other = log_id(0, 0, first.index);
        raft.append_entries(beat(vote, Some(other), None)).await?.ok();
    }
    Ok(())
}

/// A request without entries, in the leader's name. A rejection needs no handling: it is expected, or the
/// snapshot gets it too.
fn beat(vote: Vote, previous: Option<LogId>, committed: Option<LogId>) -> AppendEntriesRequest<C> {
    AppendEntriesRequest { vote, prev_log_id: previous, entries: Vec::new(), leader_commit: committed }
}
