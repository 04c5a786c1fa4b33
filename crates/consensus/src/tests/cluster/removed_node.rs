//! Tests which messages the other nodes accept from a removed node.

use std::collections::BTreeMap;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use openraft::{BasicNode, EntryPayload, Membership};
use reeve_domain::{Actor, Command, NodeId};
use reeve_proto::internal::v1 as wire;
use serde::Serialize;
use tonic::{Code, Status};

use super::{Cluster, PlaintextDialer, entry};
use crate::network::channels::{ChannelKind, Client, PeerChannels, pack};
use crate::types::{C, Entry, Vote, log_id};

/// The term of a fake leader, higher than any real term in this test.
const TERM: u64 = 9;
const LEADER: u64 = 3;
const REMOVED: u64 = 2;

fn envelope<T: Serialize>(from: u64, message: &T) -> Option<wire::Envelope> {
    Some(wire::Envelope { cluster: "test".into(), from, body: pack(message).unwrap(), ..Default::default() })
}

async fn asks_for_a_vote(client: &mut Client) -> Result<(), Status> {
    let wish: VoteRequest<C> =
        VoteRequest::new(Vote::new(TERM + 1, REMOVED), Some(log_id(TERM, LEADER, 10_000)));
    let envelope = envelope(REMOVED, &wish);
    client.pre_vote(wire::PreVoteRequest { envelope }).await.map(drop)
}

#[tokio::test]
async fn a_removed_node_may_request_votes_until_its_removal_is_committed() {
    let mut cluster = Cluster::founded(1_000).await;
    cluster.start(REMOVED).await;
    cluster.add_to_members(REMOVED).await;
    let is_of = |voters: usize| {
        move |node: &crate::Consensus| {
            let group = node.group();
            group.configs.len() == 1 && group.configs[0].len() == voters && group.learners.is_empty()
        }
    };
    cluster.wait_until(1, is_of(2)).await;
    let removal = Command::RemoveNode { node: NodeId(REMOVED) };
    let struck = cluster.say(1, entry(Actor::Controller, None, removal)).await;
    struck.outcome.unwrap();
    cluster.wait_until(1, is_of(1)).await;
    cluster.kill(REMOVED).await;

    let node = cluster.nodes[&1].consensus.clone();
    let links = |from| PeerChannels::new(from, "test", std::sync::Arc::new(PlaintextDialer));
    let address = cluster.address(1).to_string();
    let mut leader = links(LEADER).client(1, &address, ChannelKind::Append);
    let mut removed = links(REMOVED).client(1, &address, ChannelKind::Beat);
    let denied = asks_for_a_vote(&mut removed).await.unwrap_err();
    assert_eq!((denied.code(), denied.message()), (Code::PermissionDenied, "the calling node was removed"));

    // A fake leader removes node 2 from a group of three voters. The removal takes two log entries, and the leader
    // commits only the first entry.
    let last = node.raft().metrics().borrow_watched().last_applied.unwrap();
    let nodes: BTreeMap<u64, BasicNode> = (1..=3).map(|id| (id, BasicNode::new(format!("n{id}")))).collect();
    let left: BTreeMap<u64, BasicNode> = [1, LEADER].map(|id| (id, nodes[&id].clone())).into();
    let joint = Membership::new(vec![[1, REMOVED, LEADER].into(), [1, LEADER].into()], nodes).unwrap();
    let uniform = Membership::new(vec![[1, LEADER].into()], left).unwrap();
    let step = |ahead, membership| Entry {
        log_id: log_id(TERM, LEADER, last.index + ahead),
        payload: EntryPayload::Membership(membership),
    };
    let tell = |entries, committed| AppendEntriesRequest::<C> {
        vote: Vote::new_committed(TERM, LEADER),
        prev_log_id: Some(last),
        entries,
        leader_commit: Some(log_id(TERM, LEADER, last.index + committed)),
    };
    let steps = vec![step(1, joint), step(2, uniform)];
    let message = envelope(LEADER, &tell(steps.clone(), 1));
    leader.append(wire::AppendRequest { envelope: message }).await.unwrap();
    let is_gone = |node: &crate::Consensus| node.status().nodes.iter().all(|one| one.id != REMOVED);
    let committed = |by| move |node: &crate::Consensus| node.status().commit_index == last.index + by;
    cluster.wait_until(1, committed(1)).await;
    assert!(node.voters().iter().all(|id| *id != REMOVED), "node 1 has logged both steps");
    assert!(!is_gone(&node), "the node is listed until its removal commits");
    asks_for_a_vote(&mut removed).await.expect("the node may request votes until its removal commits");
    let wish = wire::ReadIndexRequest { envelope: envelope(REMOVED, &()) };
    let denied = removed.read_index(wish).await.unwrap_err();
    assert_eq!(denied.code(), Code::PermissionDenied, "a removed node may not request a read index");

    let message = envelope(LEADER, &tell(steps, 2));
    leader.append(wire::AppendRequest { envelope: message }).await.unwrap();
    cluster.wait_until(1, committed(2)).await;
    let denied = asks_for_a_vote(&mut removed).await.unwrap_err();
    assert_eq!(denied.code(), Code::PermissionDenied, "the removal is committed");
    assert!(is_gone(&node));

    // The leader removes itself from the membership. It remains the leader until it has transferred leadership.
    let sole_member = BTreeMap::from([(1, BasicNode::new("n1"))]);
    let sole_member = step(3, Membership::new(vec![[1].into()], sole_member).unwrap());
    let mut last_append = tell(vec![sole_member], 3);
    last_append.prev_log_id = Some(log_id(TERM, LEADER, last.index + 2));
    let message = envelope(LEADER, &last_append);
    leader.append(wire::AppendRequest { envelope: message }).await.unwrap();
    cluster.wait_until(1, committed(3)).await;
    assert!(!node.is_member(LEADER));
    let vote = Vote::new_committed(TERM, LEADER);
    let transfer: TransferLeaderRequest<C> = TransferLeaderRequest::new(vote, 1, last_append.leader_commit);
    let hand_over = |from| wire::TransferLeaderRequest { envelope: envelope(from, &transfer) };
    let denied = removed.transfer_leader(hand_over(REMOVED)).await.unwrap_err();
    assert_eq!(denied.code(), Code::PermissionDenied, "only the leader may transfer leadership");
    leader.transfer_leader(hand_over(LEADER)).await.expect("a removed leader may still transfer leadership");
}
