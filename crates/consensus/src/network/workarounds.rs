//! When openraft installs a snapshot, it can keep log entries that conflict with the snapshot. This module removes
//! those entries first. See docs/contributing/decisions/0001.

use openraft::alias::SnapshotOf;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, SnapshotResponse};

use crate::mutant::Mutant;
use crate::snapshot::SnapshotFile;
use crate::types::{C, LogId, Raft, Vote, log_id};

/// Installs a snapshot, and returns once its content is durable.
pub(crate) async fn install(
    raft: &Raft,
    vote: Vote,
    snapshot: SnapshotOf<C, SnapshotFile>,
) -> Result<SnapshotResponse<C>, RaftError<C>> {
    let last = snapshot.meta.last_log_id;
    if let Some(last) = last.filter(|_| !Mutant::KeepLaterTail.is_injected()) {
        raft.append_entries(beat(vote, Some(last), Some(last))).await?.ok();
        cut_later_tail(raft, vote, last).await?;
    }
    Ok(raft.install_full_snapshot(vote, snapshot).await?)
}

/// Truncates uncommitted entries that have a later term or leader than `last`, the snapshot's last entry. A log that is
/// shorter than the snapshot can end with such entries. openraft would keep treating them as the end of the log, and
/// could not append after the snapshot.
///
/// The caller must first inform openraft that `last` is committed. While this function runs, the leader may replace
/// the conflicting entries with correct entries. openraft then treats the correct entries as committed as soon as they
/// arrive, so this function cannot truncate them by mistake.
async fn cut_later_tail(raft: &Raft, vote: Vote, last: LogId) -> Result<(), RaftError<C>> {
    let first = raft.with_raft_state(move |state| {
        let uncommitted = state.local_committed().map_or(0, |id| id.index + 1)..=last.index;
        let mut ids = uncommitted.map_while(|index| state.log_ids.get(index));
        ids.find(|id| *id > last)
    });
    if let Some(first) = first.await? {
        // openraft truncates the log when an append request names a previous entry that conflicts with the log. To
        // force such a conflict at `first.index`, send an id that no real entry has.
        let other = log_id(0, 0, first.index);
        raft.append_entries(beat(vote, Some(other), None)).await?.ok();
    }
    Ok(())
}

/// An append request that has no entries and carries the leader's vote. Callers can ignore a rejection of this
/// request: either the rejection is expected, or the snapshot will be rejected for the same reason.
fn beat(vote: Vote, previous: Option<LogId>, committed: Option<LogId>) -> AppendEntriesRequest<C> {
    AppendEntriesRequest { vote, prev_log_id: previous, entries: Vec::new(), leader_commit: committed }
}
