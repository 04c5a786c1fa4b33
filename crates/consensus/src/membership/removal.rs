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

/// A voter that has been silent for longer is not counted on.
const SILENT_MAX: Duration = Duration::from_secs(10);
/// For so long a removal waits for the one before it to end in the group; it takes two commits.
const BEFORE_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The voters, and who of them can be counted on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Voters {
    pub all: BTreeSet<u64>,
    pub healthy: BTreeSet<u64>,
    /// Struck off the roll, and its vote may be needed still.
    pub being_removed: BTreeSet<u64>,
}

/// Why a node must stay.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemovalBlocker {
    #[error("node {0} is the last voter, and the cluster cannot run without one; add another one first")]
    LastVoter(u64),
    #[error(
        "node {being_removed} is still being removed, and its vote is needed until then; remove node {node} \
         afterwards, and keep both running meanwhile"
    )]
    AnotherLeaves { node: u64, being_removed: u64 },
    #[error(
        "without node {node} there would be {voters} voters and a quorum of {quorum}, but only {healthy} \
         of them are reachable and have disk space; all writes would fail"
    )]
    NoQuorum { node: u64, voters: usize, quorum: usize, healthy: usize },
}

/// Decides it. Force goes as far as the last voter, and no further.
pub fn may_leave(voters: &Voters, node: u64, force: bool) -> Result<(), RemovalBlocker> {
    if !voters.all.contains(&node) {
        return Ok(());
    }
    let left = voters.all.len() - 1;
    if left == 0 {
        return Err(RemovalBlocker::LastVoter(node));
    }
    if let Some(being_removed) = voters.being_removed.first().copied().filter(|_| !force) {
        return Err(RemovalBlocker::AnotherLeaves { node, being_removed });
    }
    let quorum = left / 2 + 1;
    let healthy = voters.healthy.iter().filter(|id| **id != node).count();
    if healthy < quorum && !force {
        return Err(RemovalBlocker::NoQuorum { node, voters: left, quorum, healthy });
    }
    Ok(())
}

/// Nodes leave one after the other.
pub(crate) type RemovalLock = Arc<Mutex<()>>;

/// The turn to leave, until it is dropped: nobody else leaves meanwhile.
#[derive(Debug)]
pub struct RemovalPermit {
    term: u64,
    _lock: OwnedMutexGuard<()>,
}

impl Consensus {
    /// Waits for the turn to let a node leave. What this leader was asked before is in its State by then, so that two
    /// nodes that are each dispensable do not leave together. Keep it until the answer is there.
    pub fn removal_permit(&self, deadline: Instant) -> BoxFuture<'_, Result<RemovalPermit, Unavailable>> {
        Box::pin(async move {
            let permit = async {
                let _lock = self.exit().clone().lock_owned().await;
                let term = self.term();
                // It goes behind whatever was handed in before, which is in the log then, though perhaps nobody waits for it
                // any more.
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
            // Whether it has ended is looked at again.
            let _ = time::timeout_at(deadline.min(time::now() + BEFORE_MAX), before).await;
            Ok(permit)
        })
    }

    /// Proposes in the term of a turn, or not at all: another leader may have let somebody leave meanwhile.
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

    /// The voters that are to stay, as the leader sees them; elsewhere nobody but this node counts as healthy. Who
    /// was struck off the roll votes until that is committed, and is not counted on.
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

    /// Whether a node can be counted on, as the leader sees it.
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
    fn a_dead_node_may_leave_and_a_live_one_that_is_needed_stays() {
        let group = voters(&[1, 2, 3], &[1, 2]);
        assert_eq!(may_leave(&group, 3, false), Ok(()));
        let stays = RemovalBlocker::NoQuorum { node: 2, voters: 2, quorum: 2, healthy: 1 };
        assert_eq!(may_leave(&group, 2, false), Err(stays));
        assert_eq!(may_leave(&group, 2, true), Ok(()), "it was asked for twice");
        let whole = voters(&[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5]);
        assert_eq!(may_leave(&whole, 1, false), Ok(()));
    }

    /// Of four, two that are stopped at once leave two, and three of the old four must agree that one of them is gone.
    #[test]
    fn nobody_leaves_before_the_one_before_is_gone() {
        let mut group = voters(&[1, 2, 3], &[1, 2, 3]);
        group.being_removed.insert(4);
        assert_eq!(
            may_leave(&group, 3, false),
            Err(RemovalBlocker::AnotherLeaves { node: 3, being_removed: 4 })
        );
        assert_eq!(may_leave(&group, 4, false), Ok(()), "it was asked for twice");
        assert_eq!(may_leave(&group, 3, true), Ok(()));
        group.being_removed.clear();
        assert_eq!(may_leave(&group, 3, false), Ok(()));
    }

    #[test]
    fn the_last_voter_stays_whatever_is_said() {
        let single = voters(&[1], &[1]);
        assert_eq!(may_leave(&single, 1, true), Err(RemovalBlocker::LastVoter(1)));
        assert_eq!(may_leave(&single, 2, false), Ok(()), "a learner is no voter");
    }
}
