//! Checks that a follower makes because this version of openraft does not. See docs/decisions/0001.

use openraft::alias::SnapshotOf;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse};

use crate::mutant::Mutant;
use crate::snapshot::SnapshotFile;
use crate::types::{C, LogId, Raft, Vote, log_id};

/// A leader that lost its place and won it again while it made a request may say under its old vote what was committed
/// under the new one. Who still follows the old one would apply entries that have been replaced.
pub(crate) fn without_later_commit(mut request: AppendEntriesRequest<C>) -> AppendEntriesRequest<C> {
    let sender = request.vote.leader_id;
    request
        .leader_commit
        .take_if(|id| *id.committed_leader_id() > sender && !Mutant::BelieveLaterCommit.is_planted());
    request
}

/// Takes a snapshot, and returns when a crash cannot take away what is in it.
pub(crate) async fn install(
    raft: &Raft,
    vote: Vote,
    snapshot: SnapshotOf<C, SnapshotFile>,
) -> Result<SnapshotResponse<C>, RaftError<C>> {
    // One that ends inside this node's log would set back how far openraft believes that log to be written. Told that
    // its last entry is committed, a node that has that entry needs no snapshot.
    let last = snapshot.meta.last_log_id;
    if !Mutant::SnapshotInsideLog.is_planted() {
        raft.append_entries(beat(vote, last, last)).await?;
    }
    if let Some(last) = last.filter(|_| !Mutant::KeepLaterTail.is_planted()) {
        cut_later_tail(raft, vote, last).await?;
    }
    let answer = raft.install_full_snapshot(vote, snapshot).await?;
    if answer.vote != vote || Mutant::SnapshotBeforeFlush.is_planted() {
        return Ok(answer);
    }
    // One that is not needed is answered at once, though the entries in it may still wait for their flush.
    Ok(match raft.append_entries(beat(vote, None, None)).await? {
        AppendEntriesResponse::HigherVote(vote) => SnapshotResponse { vote },
        _ => answer,
    })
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
        raft.append_entries(beat(vote, Some(other), None)).await?;
    }
    Ok(())
}

/// A request without entries, in the leader's name. It is accepted when all that came before it is flushed.
fn beat(vote: Vote, previous: Option<LogId>, committed: Option<LogId>) -> AppendEntriesRequest<C> {
    AppendEntriesRequest {
        vote,
        prev_log_id: previous,
        entries: Vec::new(),
        leader_commit: committed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_is_not_believed_what_a_later_one_committed() {
        let is_believed = |term, node| {
            let request = AppendEntriesRequest {
                vote: Vote::new_committed(3, 2),
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: Some(log_id(term, node, 9)),
            };
            without_later_commit(request).leader_commit.is_some()
        };
        assert!(is_believed(3, 2) && is_believed(3, 1) && is_believed(2, 5));
        assert!(!is_believed(5, 2) && !is_believed(3, 3));
    }
}
