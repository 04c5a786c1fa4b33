//! Decides whether a node may be removed: the remaining voters must have a quorum.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use reeve_domain::NodeId;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Instant;

use crate::propose::LeaderDecision;
use crate::runtime::time;
use crate::{Committed, Consensus, ForwardedProposal, Unavailable};

/// A voter that has not responded for longer than this is unhealthy.
const SILENT_MAX: Duration = Duration::from_secs(10);
/// How long a removal waits for the previous removal to finish. In Raft, a removal takes two commits.
const BEFORE_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The voters, and which of them are healthy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Voters {
    pub all: BTreeSet<u64>,
    pub healthy: BTreeSet<u64>,
    /// Voters that were removed from State but not yet from Raft. Their votes may still be needed.
    pub being_removed: BTreeSet<u64>,
}

/// Why a node must stay.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemovalBlocker {
    #[error(
        "node {0} is the last voter, and the cluster cannot run without one; first add a node with `reeve host invite node`"
    )]
    LastVoter(u64),
    #[error(
        "node {being_removed} is still being removed, and its vote is needed until that is done; remove node {node} \
         afterwards, and keep both running meanwhile"
    )]
    OtherRemovalRunning { node: u64, being_removed: u64 },
    #[error(
        "without node {node} there would be {voters} voters and a quorum of {quorum}, but only {healthy} \
         of them are reachable and have disk space; all writes would fail"
    )]
    NoQuorum { node: u64, voters: usize, quorum: usize, healthy: usize },
}

/// Checks whether a node may be removed. `force` skips the checks, except that the last voter must always stay.
pub fn may_leave(voters: &Voters, node: u64, force: bool) -> Result<(), RemovalBlocker> {
    if !voters.all.contains(&node) {
        return Ok(());
    }
    let left = voters.all.len() - 1;
    if left == 0 {
        return Err(RemovalBlocker::LastVoter(node));
    }
    if let Some(being_removed) = voters.being_removed.first().copied().filter(|_| !force) {
        return Err(RemovalBlocker::OtherRemovalRunning { node, being_removed });
    }
    let quorum = left / 2 + 1;
    let healthy = voters.healthy.iter().filter(|id| **id != node).count();
    if healthy < quorum && !force {
        return Err(RemovalBlocker::NoQuorum { node, voters: left, quorum, healthy });
    }
    Ok(())
}

/// Serializes node removals.
pub(crate) type RemovalLock = Arc<Mutex<()>>;

/// The exclusive right to remove a node, held until dropped.
#[derive(Debug)]
pub struct RemovalPermit {
    term: u64,
    _lock: OwnedMutexGuard<()>,
}

impl Consensus {
    /// Waits for the exclusive right to remove a node. Hold the permit until the removal has a result.
    ///
    /// When this returns, all earlier proposals have been applied, so `may_leave` sees every earlier removal. Without
    /// that guarantee, `may_leave` could allow two removals that are safe separately but unsafe together.
    pub fn removal_permit(&self, deadline: Instant) -> BoxFuture<'_, Result<RemovalPermit, Unavailable>> {
        Box::pin(async move {
            let permit = async {
                let _lock = self.exit().clone().lock_owned().await;
                let term = self.term();
                // Raft handles the ReadIndex request after all earlier proposals. So when the request returns, those
                // proposals are in the log, even if their callers have stopped waiting.
                let index = self.leader_read_index().await?;
                let last = self.raft().metrics().borrow_watched().last_log_index;
                self.wait_for_index(index.max(last.unwrap_or_default())).await;
                Ok(RemovalPermit { term, _lock })
            };
            let waited = time::timeout_at(deadline, permit).await;
            let permit = waited.map_err(|_| Unavailable::NoLeader)??;
            let before = async {
                while !self.voters_now().being_removed.is_empty() {
                    time::sleep(POLL_INTERVAL).await;
                }
            };
            // Ignore a timeout, because `may_leave` checks again whether the previous removal has finished.
            let _ = time::timeout_at(deadline.min(time::now() + BEFORE_MAX), before).await;
            Ok(permit)
        })
    }

    /// Proposes an entry, unless the term has changed since the permit was issued. If the term has changed, another
    /// leader may have removed a node in the meantime.
    pub async fn propose_with_permit(
        &self,
        permit: &RemovalPermit,
        proposal: ForwardedProposal,
        deadline: Instant,
    ) -> Result<Committed, Unavailable> {
        if !self.is_leader() || self.term() != permit.term {
            return Err(Unavailable::NoLeader);
        }
        match time::timeout_at(deadline, self.propose_here(proposal)).await {
            Ok(LeaderDecision::Committed(committed)) => Ok(committed),
            Ok(LeaderDecision::Refused(refusal)) => Ok(self.refused(refusal)),
            Ok(LeaderDecision::Again) | Err(_) => Err(Unavailable::NoLeader),
        }
    }

    /// The current voters and their health. Only the leader knows which peers respond, so a follower reports every
    /// peer as unhealthy. A voter that was removed from `State` is listed only in `being_removed`.
    pub fn voters_now(&self) -> Voters {
        let published = self.published();
        let on_roll = |id: &u64| published.state.nodes.contains_key(&NodeId(*id));
        let metrics = self.raft().metrics().borrow_watched().clone();
        let of = [&metrics.membership_config, &metrics.committed_membership_config];
        let voters = of.iter().flat_map(|config| config.voter_ids());
        let (all, being_removed): (BTreeSet<u64>, _) = voters.partition(on_roll);
        let healthy = all.iter().copied().filter(|id| self.is_well(*id)).collect();
        Voters { all, healthy, being_removed }
    }

    /// Whether a node has responded to this leader recently and has disk space.
    pub(crate) fn is_well(&self, id: u64) -> bool {
        match id == self.node_id() {
            true => !self.disk_health().full,
            false => {
                let is_responsive = self.last_seen(id).is_some_and(|ago| ago <= SILENT_MAX);
                is_responsive && !self.disk().health_of(id).full
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(all: &[u64], healthy: &[u64]) -> Voters {
        Voters {
            all: all.iter().copied().collect(),
            healthy: healthy.iter().copied().collect(),
            being_removed: BTreeSet::new(),
        }
    }

    #[test]
    fn a_node_can_be_removed_only_if_a_healthy_quorum_remains() {
        let group = voters(&[1, 2, 3], &[1, 2]);
        assert_eq!(may_leave(&group, 3, false), Ok(()));
        let stays = RemovalBlocker::NoQuorum { node: 2, voters: 2, quorum: 2, healthy: 1 };
        assert_eq!(may_leave(&group, 2, false), Err(stays));
        assert_eq!(may_leave(&group, 2, true), Ok(()), "the removal is forced");
        let whole = voters(&[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5]);
        assert_eq!(may_leave(&whole, 1, false), Ok(()));
    }

    /// Without this wait, two of four voters could be removed and stopped at the same time. Only two voters would then
    /// be running, but the first removal needs three votes to commit.
    #[test]
    fn a_removal_waits_for_the_previous_one() {
        let mut group = voters(&[1, 2, 3], &[1, 2, 3]);
        group.being_removed.insert(4);
        assert_eq!(
            may_leave(&group, 3, false),
            Err(RemovalBlocker::OtherRemovalRunning { node: 3, being_removed: 4 })
        );
        assert_eq!(may_leave(&group, 4, false), Ok(()), "repeating a removal is allowed");
        assert_eq!(may_leave(&group, 3, true), Ok(()));
        group.being_removed.clear();
        assert_eq!(may_leave(&group, 3, false), Ok(()));
    }

    #[test]
    fn the_last_voter_stays_even_with_force() {
        let single = voters(&[1], &[1]);
        assert_eq!(may_leave(&single, 1, true), Err(RemovalBlocker::LastVoter(1)));
        assert_eq!(may_leave(&single, 2, false), Ok(()), "a learner can always be removed");
    }
}
