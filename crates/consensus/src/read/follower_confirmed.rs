//! Follower-confirmed reads: of three voters, the leader and the requesting follower are a quorum.
//!
//! ```text
//! reads begin ─► follower looks at its vote ─► leader: the same vote, and we two are a quorum ─► the index, at once
//!                                                     └ otherwise: a round of heartbeats, as for its own reads
//! ```
//! A round of heartbeats shows that a quorum still had the leader's vote after the reads began, so that no later leader
//! had acknowledged anything by then. The follower's word shows the same, in one trip for two. No clock comes into it.

use std::collections::BTreeSet;

use openraft::ServerState;

use crate::Consensus;
use crate::mutant::Mutant;
use crate::types::Vote;

/// Whom a node followed after the reads began that it asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FollowerConfirmation {
    pub(crate) node: u64,
    pub(crate) vote: Vote,
}

impl FollowerConfirmation {
    /// Whether it makes a quorum with a leader of this vote: of both groups, while one becomes the other.
    fn confirms(&self, vote: &Vote, configs: &[BTreeSet<u64>]) -> bool {
        let both = BTreeSet::from([self.node, vote.leader_id.node_id]);
        let is_quorum = |voters: &BTreeSet<u64>| voters.intersection(&both).count() > voters.len() / 2;
        self.vote == *vote && vote.committed && !configs.is_empty() && configs.iter().all(is_quorum)
    }
}

impl Consensus {
    /// This node's vote, from consensus itself: what others are told of it lags, and may name a leader that this node has
    /// helped to replace.
    pub(crate) async fn vote(&self) -> Option<Vote> {
        self.raft().with_raft_state(|state| *state.vote_ref()).await.ok()
    }

    /// The index that reads must wait for, when this node leads and a witness is all that it needs.
    pub(crate) async fn index_witnessed(&self, witness: FollowerConfirmation) -> Option<u64> {
        let lookup = self.raft().with_raft_state(move |state| {
            let (vote, group) = (state.vote_ref(), state.membership_state.effective());
            let is_confirmed =
                witness.confirms(vote, group.get_joint_config()) || Mutant::BelieveWitness.is_planted();
            // Until an entry of its own is committed, a leader may lack what the one before it acknowledged.
            let settled = state.cluster_committed().filter(|id| *id.committed_leader_id() == vote.leader_id);
            let leads = state.server_state == ServerState::Leader;
            settled.filter(|_| leads && is_confirmed).map(|id| id.index)
        });
        lookup.await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn confirms(node: u64, vote: Vote, configs: &[&[u64]]) -> bool {
        let configs: Vec<_> = configs.iter().map(|ids| ids.iter().copied().collect()).collect();
        FollowerConfirmation { node, vote }.confirms(&Vote::new_committed(3, 1), &configs)
    }

    #[test]
    fn a_witness_counts_where_it_and_the_leader_are_a_quorum() {
        let vote = Vote::new_committed(3, 1);
        assert!(confirms(2, vote, &[&[1, 2, 3]]));
        assert!(confirms(2, vote, &[&[1, 2], &[1, 2, 3]]));
        assert!(!confirms(2, vote, &[&[1, 2, 3, 4]]), "half of them");
        assert!(!confirms(2, vote, &[&[1, 2, 3, 4, 5]]));
        assert!(!confirms(4, vote, &[&[1, 2, 3]]), "a learner");
        assert!(!confirms(1, vote, &[&[1, 2, 3]]), "the leader counts once");
        assert!(!confirms(2, vote, &[&[2, 3, 4]]), "a leader that was let go");
        assert!(!confirms(2, vote, &[&[1, 2, 3], &[1, 3, 4]]), "of the old group only");
        assert!(!confirms(2, vote, &[]));
    }

    #[test]
    fn a_witness_of_another_vote_counts_for_nothing() {
        let others = [
            Vote::new(4, 3),
            Vote::new(3, 1),
            Vote::new_committed(4, 1),
            Vote::new_committed(2, 1),
            Vote::new_committed(3, 2),
        ];
        for other in others {
            assert!(!confirms(2, other, &[&[1, 2, 3]]), "{other}");
        }
    }
}
