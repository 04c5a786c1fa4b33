//! What a follower sees to because this version of openraft does not. See docs/decisions/0001.

use openraft::alias::SnapshotOf;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse};

use super::snapshot::SnapshotFile;
use super::types::{C, LogId, Raft, Vote};
use crate::mutant::Mutant;

/// A leader that lost its place and won it again while it made a request may say under its old vote what was committed
/// under the new one. Who still follows the old one would apply entries that have been replaced.
pub(super) fn without_later_commit(mut request: AppendEntriesRequest<C>) -> AppendEntriesRequest<C> {
    let sender = request.vote.leader_id;
    request
        .leader_commit
        .take_if(|id| *id.committed_leader_id() > sender);
    request
}

/// Takes a snapshot, and returns when a crash cannot take away what is in it.
pub(super) async fn install(
    raft: &Raft,
    vote: Vote,
    snapshot: SnapshotOf<C, SnapshotFile>,
) -> Result<SnapshotResponse<C>, RaftError<C>> {
    // One that ends inside this node's log would set back how far openraft believes that log to be written. Told that
    // its last entry is committed, a node that has that entry needs no snapshot.
    if !Mutant::SnapshotInsideLog.is_planted() && !Mutant::SnapshotBeforeFlush.is_planted() {
        raft.append_entries(beat(vote, snapshot.meta.last_log_id)).await?;
    }
    let answer = raft.install_full_snapshot(vote, snapshot).await?;
    if answer.vote != vote || Mutant::SnapshotBeforeFlush.is_planted() {
        return Ok(answer);
    }
    // One that is not needed is answered at once, though the entries in it may still wait for their flush.
    Ok(match raft.append_entries(beat(vote, None)).await? {
        AppendEntriesResponse::HigherVote(vote) => SnapshotResponse { vote },
        _ => answer,
    })
}

/// What the leader might have said itself. It is accepted when all that came before it is flushed.
fn beat(vote: Vote, committed: Option<LogId>) -> AppendEntriesRequest<C> {
    AppendEntriesRequest {
        vote,
        prev_log_id: committed,
        entries: Vec::new(),
        leader_commit: committed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::types::log_id;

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
