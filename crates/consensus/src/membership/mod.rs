//! Raft membership: the leader adds, promotes and removes nodes to match the node list in the replicated `State`.
//!
//! A learner becomes a voter once it has caught up and its archive (its copy of the audit log) is complete.
//!
//! ```text
//! added to State ─► learner ─► caught up, archive complete ─► voter        removed from State ─► not a member
//! a leader of release 0.3 or earlier may leave a joint configuration ─► the next leader finishes it
//! ```

pub(crate) mod archive_status;
pub(crate) mod removal;
pub(crate) mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::{BasicNode, ChangeMembers, Instant as _, ServerState};
use reeve_domain::{NodeId, State};

use self::archive_status::{CompleteArchive, IncompleteSince};
use super::leadership::leader_of;
use super::runtime::time;
use super::{Consensus, Unavailable};
use crate::mutant::Mutant;
use crate::types::Metrics;

const PERIOD: Duration = Duration::from_millis(300);
/// A learner may become a voter when it is at most this many entries behind the leader.
const LAG_MAX: u64 = 100;

/// A node's role in the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeRole {
    Leader,
    Follower,
    Learner,
    /// Listed in State, but not yet a Raft member.
    Joining,
}

/// The status of one node, from the local node's point of view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    pub id: u64,
    pub api: String,
    pub peer: String,
    pub role: NodeRole,
    /// The index of the last entry that the node holds. Known only on the leader.
    pub matched_index: Option<u64>,
    /// The time since the node last responded to the leader. Known only on the leader.
    pub last_seen: Option<Duration>,
}

/// The status of the Raft group, from this node's point of view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    pub leader: Option<u64>,
    pub term: u64,
    /// Last entry in this node's log.
    pub last_index: u64,
    /// The last entry that this node knows to be committed.
    pub commit_index: u64,
    pub applied_index: u64,
    pub nodes: Vec<NodeStatus>,
}

/// One step of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MembershipChange {
    FinishJoint(BTreeSet<u64>),
    AddLearner(u64, String),
    Promote(u64),
    RemoveVoter(u64),
    RemoveLearner(u64),
}

/// The facts about the Raft group that `next_move` needs to choose the next membership change.
#[derive(Clone, Debug, Default)]
pub(crate) struct MembershipView {
    pub(crate) configs: Vec<BTreeSet<u64>>,
    pub(crate) learners: BTreeSet<u64>,
    /// The members that respond and have disk space. May include this node.
    pub(crate) healthy: BTreeSet<u64>,
    /// For each other node, the index of the last entry that it holds.
    pub(crate) matched: BTreeMap<u64, u64>,
    /// The nodes whose archive is complete, and up to which index. May include this node.
    pub(crate) whole: BTreeMap<u64, CompleteArchive>,
    /// Whether every voter's archive has been incomplete for some time. If so, a learner cannot fill the gaps in its
    /// own archive, and is promoted despite them.
    pub(crate) no_archive_is_complete: bool,
    pub(crate) last_index: u64,
    /// The last purged index. A node that lacks this entry gets a snapshot, which leaves a gap in its archive.
    pub(crate) purged: u64,
    pub(crate) leader: u64,
}

impl MembershipView {
    /// Whether a majority of the other voters is healthy. If not, `node` must remain a voter, because its removal
    /// could not commit and would block all writes.
    fn can_decide_without(&self, voters: &BTreeSet<u64>, node: u64) -> bool {
        let left: BTreeSet<u64> = voters.iter().copied().filter(|id| *id != node).collect();
        let healthy = left.intersection(&self.healthy).count();
        !left.is_empty() && healthy > left.len() / 2
    }

    /// The voters that were removed from State but are still needed for a quorum.
    fn needed(&self, state: &State) -> Vec<u64> {
        // State lists no node before the cluster is bootstrapped.
        let is_settled = self.configs.len() == 1 && !state.nodes.is_empty();
        let Some(voters) = self.configs.first().filter(|_| is_settled) else {
            return Vec::new();
        };
        let gone = voters.iter().filter(|id| !state.nodes.contains_key(&NodeId(**id)));
        gone.copied().filter(|id| !self.can_decide_without(voters, *id)).collect()
    }

    /// Whether a node's archive was recently complete, and the node can catch up without a snapshot.
    fn is_complete(&self, node: u64) -> bool {
        let reaches = |whole: &CompleteArchive| whole.lag <= LAG_MAX && whole.upto >= self.purged;
        self.whole.get(&node).is_some_and(reaches)
    }
}

/// Decides the next single change. `None` if the membership matches State or no change is possible yet.
pub(crate) fn next_move(state: &State, group: &MembershipView) -> Option<MembershipChange> {
    if state.nodes.is_empty() {
        return None;
    }
    if group.configs.len() > 1 {
        return group.configs.last().cloned().map(MembershipChange::FinishJoint);
    }
    let voters = group.configs.first().cloned().unwrap_or_default();
    if !voters.contains(&group.leader) {
        // This leader was removed and is about to step down. The next leader makes the remaining changes.
        return None;
    }
    let roll: BTreeSet<u64> = state.nodes.keys().map(|id| id.0).collect();
    if let Some(gone) = group.learners.difference(&roll).next() {
        return Some(MembershipChange::RemoveLearner(*gone));
    }
    // Remove unhealthy voters first, since they do not help to form a quorum. The leader removes itself last, so that
    // it can still remove the other nodes.
    let mut gone: Vec<u64> = voters.difference(&roll).copied().collect();
    gone.sort_by_key(|id| (*id == group.leader, group.healthy.contains(id)));
    if let Some(gone) = gone.iter().find(|id| group.can_decide_without(&voters, **id)) {
        return Some(MembershipChange::RemoveVoter(*gone));
    }
    let caught_up = |id: &&u64| {
        let is_near = |matched: &u64| group.last_index.saturating_sub(*matched) <= LAG_MAX;
        let is_complete = group.no_archive_is_complete || group.is_complete(**id);
        is_complete && group.matched.get(id).is_some_and(is_near)
    };
    if let Some(ready) = group.learners.iter().find(caught_up) {
        return Some(MembershipChange::Promote(*ready));
    }
    let known: BTreeSet<u64> = voters.union(&group.learners).copied().collect();
    let new = state.nodes.values().find(|node| !known.contains(&node.id.0))?;
    Some(MembershipChange::AddLearner(new.id.0, new.peer.clone()))
}

/// The distinct sets of voters in the newest membership and in the committed membership.
/// There is more than one set only while the voters are being changed.
pub(crate) fn voter_sets(metrics: &Metrics) -> BTreeSet<&BTreeSet<u64>> {
    let both = [&metrics.membership_config, &metrics.committed_membership_config];
    both.into_iter().flat_map(|stored| stored.membership().get_joint_config()).collect()
}

impl Consensus {
    /// Creates a new Raft group with this node as its only member.
    pub async fn initialize(&self, peer_address: &str) -> Result<(), Unavailable> {
        if self.raft().is_initialized().await.map_err(|e| Unavailable::Broken(e.to_string()))? {
            return Ok(());
        }
        let members = BTreeMap::from([(self.node_id(), BasicNode::new(peer_address))]);
        self.raft().initialize(members).await.map_err(|error| Unavailable::Broken(error.to_string()))
    }

    /// Hands leadership to another voter.
    pub fn transfer_leader(&self, to: u64) -> BoxFuture<'_, Result<(), Unavailable>> {
        Box::pin(async move {
            self.raft()
                .trigger()
                .transfer_leader(to)
                .await
                .map_err(|error| Unavailable::Broken(error.to_string()))
        })
    }

    /// The time since a peer last responded. Known only on the leader.
    pub(crate) fn last_seen(&self, node: u64) -> Option<Duration> {
        let metrics = self.raft().metrics().borrow_watched().clone();
        let at = metrics.heartbeat?.get(&node).copied().flatten()?;
        Some(at.elapsed())
    }

    pub(crate) fn voters(&self) -> BTreeSet<u64> {
        let metrics = self.raft().metrics().borrow_watched().clone();
        metrics.membership_config.voter_ids().collect()
    }

    /// Whether a node is in the newest membership or in the committed membership. The committed membership counts too,
    /// because the newest membership may not be committed yet, and its log entry could be truncated.
    pub(crate) fn is_member(&self, node: u64) -> bool {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let of = [&metrics.membership_config, &metrics.committed_membership_config];
        of.iter().any(|config| config.get_node(&node).is_some())
    }

    /// The status of the Raft group, from this node's point of view.
    pub fn status(&self) -> RaftStatus {
        let metrics = self.raft().metrics().borrow_watched().clone();
        let published = self.published();
        let voters: BTreeSet<u64> = metrics.membership_config.voter_ids().collect();
        let halves = voter_sets(&metrics);
        let group = self.group();
        let roll = &published.state.nodes;
        let leader = leader_of(&metrics);
        let role = |id: u64| match () {
            () if leader == Some(id) => NodeRole::Leader,
            // During a change, a node that votes in only some of the configurations is shown as a learner.
            () if voters.contains(&id) && halves.iter().all(|half| half.contains(&id)) => NodeRole::Follower,
            () if voters.contains(&id) || group.learners.contains(&id) => NodeRole::Learner,
            // The node's removal is in the log, but is not committed yet.
            () if !roll.contains_key(&NodeId(id)) => NodeRole::Learner,
            () => NodeRole::Joining,
        };
        let status = |id: u64, api: &str, peer: &str| NodeStatus {
            id,
            api: api.to_owned(),
            peer: peer.to_owned(),
            role: role(id),
            matched_index: group.matched.get(&id).copied(),
            last_seen: self.last_seen(id),
        };
        let nodes = roll.values().map(|node| status(node.id.0, &node.api, &node.peer));
        // A node that was removed from State is shown until its removal from Raft is committed, because its vote may be
        // needed until then.
        let of = [&metrics.membership_config, &metrics.committed_membership_config];
        let members = of.iter().flat_map(|config| config.nodes());
        let being_removed: BTreeMap<u64, &str> = members
            .filter(|(id, _)| !roll.contains_key(&NodeId(**id)))
            .map(|(id, node)| (*id, node.addr.as_str()))
            .collect();
        let nodes = nodes.chain(being_removed.into_iter().map(|(id, peer)| status(id, "", peer)));
        RaftStatus {
            leader,
            term: metrics.current_term,
            last_index: metrics.last_log_index.unwrap_or_default(),
            commit_index: metrics.local_committed.map_or(0, |id| id.index),
            applied_index: published.applied_index,
            nodes: nodes.collect(),
        }
    }

    pub(crate) fn group(&self) -> MembershipView {
        let metrics = self.raft().metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let replication = metrics.replication.into_iter().flatten();
        let last_index = metrics.last_log_index.unwrap_or_default();
        let mut matched: BTreeMap<u64, u64> =
            replication.filter_map(|(id, at)| at.map(|at| (id, at.index))).collect();
        matched.remove(&self.node_id());
        let mut whole = self.archive_statuses().recent(metrics.current_term, time::now());
        let own = self.own_complete_index().map(|upto| CompleteArchive { upto, lag: 0 });
        whole.extend(own.map(|own| (self.node_id(), own)));
        let healthy = membership.nodes().map(|(id, _)| *id);
        MembershipView {
            configs: membership.get_joint_config().clone(),
            healthy: healthy.filter(|id| self.is_well(*id)).collect(),
            learners: membership.non_write_voter_ids().collect(),
            matched,
            whole,
            no_archive_is_complete: false,
            last_index,
            purged: metrics.purged.map_or(0, |id| id.index),
            leader: self.node_id(),
        }
    }

    /// The leader's loop: makes one change at a time until the membership matches the node list in State.
    pub(crate) async fn reconcile(self) {
        let mut beat = time::interval(PERIOD);
        beat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut incomplete, mut needed) = (IncompleteSince::default(), Vec::new());
        loop {
            beat.tick().await;
            let leads = self.raft().metrics().borrow_watched().state == ServerState::Leader;
            if !leads {
                self.archive_statuses().forget();
                (incomplete, needed) = (IncompleteSince::default(), Vec::new());
                continue;
            }
            let mut group = self.group();
            let is_open = self.handlers().archive_is_open();
            let is_any = self.voters().iter().any(|id| group.whole.contains_key(id));
            group.no_archive_is_complete = incomplete.has_lasted(is_open, is_any, time::now())
                && !Mutant::WaitForCompleteArchive.is_injected();
            let published = self.published();
            let still = std::mem::replace(&mut needed, group.needed(&published.state));
            if needed != still && !needed.is_empty() {
                tracing::warn!(
                    nodes = ?needed,
                    "these removed nodes keep their votes, because a quorum needs them: too few other nodes \
                     are reachable and have disk space; restore the other nodes, or add a node with \
                     `reeve host invite node`"
                );
            }
            let Some(next) = next_move(&published.state, &group) else {
                continue;
            };
            if let MembershipChange::Promote(id) = &next
                && !group.is_complete(*id)
            {
                tracing::warn!(
                    node = id,
                    "no voter has a complete archive to copy from; this node becomes a voter with a gap in \
                     its archive"
                );
            }
            if matches!(next, MembershipChange::FinishJoint(_)) && Mutant::LeaveJoint.is_injected() {
                continue;
            }
            if self.is_shutting_down() && !matches!(next, MembershipChange::FinishJoint(_)) {
                continue;
            }
            tracing::info!(change = ?next, "changing the Raft membership");
            if let Err(error) = self.carry_out(next).await {
                tracing::warn!(%error, "the Raft membership was not changed; retrying");
            }
        }
    }

    async fn carry_out(&self, next: MembershipChange) -> Result<(), String> {
        let raft = self.raft();
        let change: ChangeMembers<u64, BasicNode> = match next {
            MembershipChange::AddLearner(id, address) => {
                let added = raft.add_learner(id, BasicNode::new(address), false).await;
                return added.map(drop).map_err(|error| error.to_string());
            }
            MembershipChange::FinishJoint(voters) => ChangeMembers::ReplaceAllVoters(voters),
            MembershipChange::Promote(id) => ChangeMembers::AddVoterIds([id].into()),
            MembershipChange::RemoveVoter(id) => ChangeMembers::RemoveVoters([id].into()),
            MembershipChange::RemoveLearner(id) => ChangeMembers::RemoveNodes([id].into()),
        };
        // A removed voter is not kept as a learner: its id is never used again.
        raft.change_membership(change, false).await.map(drop).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use reeve_domain::machine::state::Node;

    fn roll(ids: &[u64]) -> State {
        let mut state = State::default();
        for id in ids {
            let node = Node {
                id: NodeId(*id),
                api: String::new(),
                peer: format!("n{id}"),
                joined: Default::default(),
                successor: None,
            };
            state.nodes.insert(NodeId(*id), node);
        }
        state
    }

    fn whole(upto: u64) -> CompleteArchive {
        CompleteArchive { upto, lag: 1000 - upto }
    }

    fn group(voters: &[u64], learners: &[u64], matched: &[(u64, u64)]) -> MembershipView {
        MembershipView {
            configs: vec![voters.iter().copied().collect()],
            healthy: voters.iter().copied().collect(),
            learners: learners.iter().copied().collect(),
            matched: matched.iter().copied().collect(),
            whole: matched.iter().map(|(id, at)| (*id, whole(*at))).collect(),
            no_archive_is_complete: false,
            last_index: 1000,
            purged: 0,
            leader: 1,
        }
    }

    #[test]
    fn a_node_becomes_a_voter_only_when_it_has_caught_up() {
        assert_eq!(
            next_move(&roll(&[1, 2]), &group(&[1], &[], &[])),
            Some(MembershipChange::AddLearner(2, "n2".into()))
        );
        assert_eq!(next_move(&roll(&[1, 2]), &group(&[1], &[2], &[(2, 10)])), None);
        assert_eq!(
            next_move(&roll(&[1, 2]), &group(&[1], &[2], &[(2, 900)])),
            Some(MembershipChange::Promote(2))
        );
        assert_eq!(next_move(&roll(&[1, 2]), &group(&[1, 2], &[], &[])), None);
    }

    #[test]
    fn a_node_with_a_gap_in_its_archive_is_not_promoted() {
        let mut holed = group(&[1], &[2], &[(2, 1000)]);
        holed.whole.clear();
        assert_eq!(next_move(&roll(&[1, 2]), &holed), None);
        holed.whole.insert(2, whole(1000));
        assert_eq!(next_move(&roll(&[1, 2]), &holed), Some(MembershipChange::Promote(2)));
    }

    #[test]
    fn an_archive_report_from_before_a_snapshot_does_not_allow_promotion() {
        let mut group = group(&[1], &[2], &[(2, 1000)]);
        group.whole.insert(2, whole(0));
        assert_eq!(next_move(&roll(&[1, 2]), &group), None, "the report is from when the node was empty");
        group.whole.insert(2, whole(950));
        group.purged = 960;
        assert_eq!(next_move(&roll(&[1, 2]), &group), None, "the node will need a snapshot");
        group.purged = 950;
        assert_eq!(next_move(&roll(&[1, 2]), &group), Some(MembershipChange::Promote(2)));
    }

    #[test]
    fn a_learner_is_promoted_when_no_voter_has_a_complete_archive() {
        let mut holed = group(&[1], &[2], &[(2, 1000)]);
        holed.whole.clear();
        holed.no_archive_is_complete = true;
        assert_eq!(next_move(&roll(&[1, 2]), &holed), Some(MembershipChange::Promote(2)));
        holed.matched.insert(2, 10);
        assert_eq!(next_move(&roll(&[1, 2]), &holed), None, "the learner must still catch up");
    }

    #[test]
    fn removed_nodes_leave_the_membership_and_the_leader_goes_last() {
        assert_eq!(
            next_move(&roll(&[2]), &group(&[1, 2, 3], &[], &[])),
            Some(MembershipChange::RemoveVoter(3))
        );
        assert_eq!(next_move(&roll(&[2]), &group(&[1, 2], &[], &[])), Some(MembershipChange::RemoveVoter(1)));
        assert_eq!(next_move(&roll(&[1]), &group(&[1], &[9], &[])), Some(MembershipChange::RemoveLearner(9)));
        assert_eq!(next_move(&State::default(), &group(&[1], &[9], &[])), None);
    }

    #[test]
    fn the_last_voter_stays_until_it_has_a_replacement() {
        let single = group(&[1], &[2], &[(2, 10)]);
        assert_eq!(next_move(&roll(&[2]), &single), None, "node 2 is still catching up");
        let ready = group(&[1], &[2], &[(2, 1000)]);
        assert_eq!(next_move(&roll(&[2]), &ready), Some(MembershipChange::Promote(2)));
        assert_eq!(next_move(&roll(&[2]), &group(&[1, 2], &[], &[])), Some(MembershipChange::RemoveVoter(1)));
        assert_eq!(
            next_move(&roll(&[2]), &group(&[1], &[], &[])),
            Some(MembershipChange::AddLearner(2, "n2".into()))
        );
    }

    #[test]
    fn unhealthy_voters_are_removed_first_and_needed_voters_stay() {
        // Nodes 3, 4 and 5 were removed from State, and 4 and 5 are dead.
        let mut dead = group(&[1, 2, 3, 4, 5], &[], &[]);
        dead.healthy = [1, 2, 3].into();
        assert_eq!(next_move(&roll(&[1, 2]), &dead), Some(MembershipChange::RemoveVoter(4)));
        dead.configs = vec![[1, 2, 3, 5].into()];
        assert_eq!(next_move(&roll(&[1, 2]), &dead), Some(MembershipChange::RemoveVoter(5)));
        dead.configs = vec![[1, 2, 3].into()];
        assert_eq!(next_move(&roll(&[1, 2]), &dead), Some(MembershipChange::RemoveVoter(3)));

        // Node 3 is down, so without node 2 there would be no quorum.
        let mut needed = group(&[1, 2, 3], &[], &[]);
        needed.healthy = [1, 2].into();
        assert_eq!(next_move(&roll(&[1, 3]), &needed), None);
        assert_eq!(needed.needed(&roll(&[1, 3])), [2]);
        assert!(needed.needed(&roll(&[])).is_empty());
        needed.healthy.insert(3);
        assert_eq!(next_move(&roll(&[1, 3]), &needed), Some(MembershipChange::RemoveVoter(2)));
        // A replacement can be promoted meanwhile.
        needed.healthy.remove(&3);
        needed.learners.insert(4);
        (needed.matched, needed.whole) = ([(4, 1000)].into(), [(4, whole(1000))].into());
        assert_eq!(next_move(&roll(&[1, 3, 4]), &needed), Some(MembershipChange::Promote(4)));
    }

    #[test]
    fn a_removed_leader_only_finishes_a_joint_configuration() {
        assert_eq!(next_move(&roll(&[2, 3, 4]), &group(&[2, 3], &[], &[])), None);
        let mut joint = group(&[1, 2], &[], &[]);
        joint.configs.push([2].into());
        assert_eq!(next_move(&roll(&[2]), &joint), Some(MembershipChange::FinishJoint([2].into())));
    }

    #[test]
    fn a_joint_configuration_is_finished_first() {
        let mut joint = group(&[1], &[], &[]);
        joint.configs.push([1, 2].into());
        assert_eq!(next_move(&roll(&[1, 2]), &joint), Some(MembershipChange::FinishJoint([1, 2].into())));
    }
}
