//! Follower-confirmed reads. With three voters, the leader and the follower that requests a read index form a quorum,
//! so the leader can skip its round of heartbeats.
//!
//! ```text
//! reads begin ─► follower sends its vote ─► leader: same vote, and the two are a quorum ─► read index, at once
//!                                              └ otherwise: the leader runs a round of heartbeats
//! ```
//! A round of heartbeats proves that a quorum still followed this leader after the reads began. So no later leader can
//! have acknowledged a write before the reads began.
//!
//! The follower's vote names the leader that it follows, so the vote gives the same proof. The read then takes one
//! round trip instead of two. Neither proof depends on clocks.

use std::collections::BTreeSet;

use openraft::ServerState;

use crate::Consensus;
use crate::mutant::Mutant;
use crate::types::Vote;

/// A follower's vote, sampled after the reads in its ReadIndex request began.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FollowerConfirmation {
    pub(crate) node: u64,
    pub(crate) vote: Vote,
}

impl FollowerConfirmation {
    /// Whether this follower and the leader that holds `vote` form a quorum. In a joint configuration, they must form
    /// a quorum in both halves.
    fn confirms(&self, vote: &Vote, configs: &[BTreeSet<u64>]) -> bool {
        let both = BTreeSet::from([self.node, vote.leader_id.node_id]);
        let is_quorum = |voters: &BTreeSet<u64>| voters.intersection(&both).count() > voters.len() / 2;
        self.vote == *vote && vote.committed && !configs.is_empty() && configs.iter().all(is_quorum)
    }
}

impl Consensus {
    /// This node's vote, read from the Raft core. openraft's metrics are not used, because they lag and may still name
    /// a leader that this node has already voted to replace.
    pub(crate) async fn vote(&self) -> Option<Vote> {
        self.raft().with_raft_state(|state| *state.vote_ref()).await.ok()
    }

    /// The read index, if this node is the leader and the follower's confirmation completes a quorum.
    pub(crate) async fn index_confirmed_by(&self, confirmation: FollowerConfirmation) -> Option<u64> {
        let lookup = self.raft().with_raft_state(move |state| {
            let (vote, group) = (state.vote_ref(), state.membership_state.effective());
            let is_confirmed = confirmation.confirms(vote, group.get_joint_config())
                || Mutant::SkipQuorumCheck.is_injected();
            // Until an entry of its own term commits, a leader's commit index may not cover all acknowledged writes.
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
    fn a_follower_confirms_a_read_when_it_and_the_leader_are_a_quorum() {
        let vote = Vote::new_committed(3, 1);
        assert!(confirms(2, vote, &[&[1, 2, 3]]));
        assert!(confirms(2, vote, &[&[1, 2], &[1, 2, 3]]));
        assert!(!confirms(2, vote, &[&[1, 2, 3, 4]]), "two of four voters are not a quorum");
        assert!(!confirms(2, vote, &[&[1, 2, 3, 4, 5]]));
        assert!(!confirms(4, vote, &[&[1, 2, 3]]), "a learner does not count");
        assert!(!confirms(1, vote, &[&[1, 2, 3]]), "the leader counts once");
        assert!(!confirms(2, vote, &[&[2, 3, 4]]), "a removed leader does not count");
        assert!(!confirms(2, vote, &[&[1, 2, 3], &[1, 3, 4]]), "both configurations need a quorum");
        assert!(!confirms(2, vote, &[]));
    }

    #[test]
    fn a_follower_with_another_vote_does_not_confirm_a_read() {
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
