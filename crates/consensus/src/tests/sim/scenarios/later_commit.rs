//! Scenario: a leader sends an append request whose `leader_commit` has a later term than the leader's own term.

use std::time::Duration;

use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use reeve_proto::internal::v1 as wire;

use crate::network::channels::ChannelKind;
use crate::tests::sim::cluster::{ClusterSize, SimCluster};
use crate::tests::sim::environment::runtime::time::sleep;
use crate::tests::sim::membership;
use crate::tests::sim::run::scene;
use crate::types::{C, Entry, LogId, Vote, log_id};

const THREE: ClusterSize =
    ClusterSize { nodes: 3, clients: 0, snapshot_entries: 1_000, trailing_entries: 100 };

async fn committed(world: &SimCluster, id: u64) -> LogId {
    let response = world.at(id, |node| async move {
        let response = node.raft().with_raft_state(|state| state.local_committed().copied());
        response.await.expect("the node is running")
    });
    response.await.flatten().expect("an entry")
}

/// One follower imitates a leader, and sends two entries to the other follower.
async fn a_leader_speaks_of_a_later_one(world: SimCluster) {
    assert!(membership::found(&world).await, "the cluster is bootstrapped");
    sleep(Duration::from_millis(200)).await;
    let leader = world.leader().expect("a leader");
    let others: Vec<u64> = world.nodes().into_iter().filter(|id| *id != leader).collect();
    let (from, to) = (others[0], others[1]);
    let before = committed(&world, to).await;
    let term = before.leader_id.term + 1;
    let own = log_id(term, from, before.index + 1);
    let next = log_id(term, from, own.index + 1);
    for (previous, entry, reported) in [(before, own, own), (own, next, log_id(term + 2, from, next.index))] {
        let request = AppendEntriesRequest::<C> {
            vote: Vote::new_committed(term, from),
            prev_log_id: Some(previous),
            entries: vec![Entry { log_id: entry, payload: EntryPayload::Blank }],
            leader_commit: Some(reported),
        };
        let sent = world.at(from, move |node| async move {
            let address = node.address_of(to).expect("an address");
            let mut client = node.links().client(to, &address, ChannelKind::Append);
            let envelope = node.links().envelope(to, &request).expect("the request is encoded");
            client.append(wire::AppendRequest { envelope }).await.is_ok()
        });
        assert_eq!(sent.await, Some(true));
        assert_eq!(committed(&world, to).await, own, "the follower's commit index");
    }
}

#[test]
fn a_follower_accepts_the_entry_but_not_the_later_commit_index() {
    assert_eq!(scene(1, None, || THREE, a_leader_speaks_of_a_later_one).wrong, None);
}
