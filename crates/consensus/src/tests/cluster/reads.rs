//! Tests the staleness that a node reports, and the number of ReadIndex rounds that linearizable reads need.

use std::time::Duration;

use futures::future::join_all;

use super::{Cluster, name, soon};
use crate::read::follower_confirmed::FollowerConfirmation;
use crate::types::Vote;
use crate::{ReadConsistency, Unavailable};

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_without_a_leader_flags_every_read_as_stale() {
    let mut cluster = Cluster::of_three(1000).await;
    let written = cluster.region(1, "vn", None).await;
    cluster.wait_until(3, |own| own.published().state.revision >= written.revision).await;
    // The node knows its staleness while it is in contact with the leader.
    cluster.wait_until(3, |own| own.staleness().is_some()).await;
    for id in [1, 2, 3] {
        cluster.stop(id).await;
    }
    cluster.start(3).await;
    let isolated = &cluster.nodes[&3].consensus;
    let has = isolated.published().state.revision;
    for level in [ReadConsistency::Stale, ReadConsistency::Bounded(HOUR), ReadConsistency::AtLeast(has)] {
        let view = isolated.read(level, soon()).await.unwrap();
        assert_eq!((view.staleness, view.stale), (None, true), "{level:?}");
    }
    let shortly = tokio::time::Instant::now() + Duration::from_millis(300);
    let refused = isolated.read(ReadConsistency::Linearizable, shortly).await.unwrap_err();
    assert_eq!(refused, Unavailable::NoLeader);
    let refused = isolated.read(ReadConsistency::AtLeast(has.next()), shortly).await.unwrap_err();
    assert_eq!(refused, Unavailable::NotCaughtUp { requested: has.next() });

    // A second node restores the majority. Node 3 then knows its staleness, and has the acknowledged write.
    cluster.start(1).await;
    cluster.wait_until(3, |own| own.staleness().is_some()).await;
    let isolated = &cluster.nodes[&3].consensus;
    let view = isolated.read(ReadConsistency::Bounded(HOUR), soon()).await.unwrap();
    assert!(!view.stale);
    let view = isolated.read(ReadConsistency::Linearizable, soon()).await.unwrap();
    assert!(view.state().regions.contains_key(&name("vn")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_readers_share_a_few_read_index_rounds() {
    const READERS: u64 = 1_000;
    let cluster = Cluster::of_three(1000).await;
    let leader = cluster.leader().await;
    let follower = if leader == 1 { 2 } else { 1 };
    for id in [leader, follower] {
        let node = &cluster.nodes[&id].consensus;
        let before = node.read_rounds();
        let reading = (0..READERS).map(|_| node.read(ReadConsistency::Linearizable, soon()));
        for view in join_all(reading).await {
            assert!(!view.unwrap().stale);
        }
        let rounds = node.read_rounds() - before;
        assert!((1..=READERS / 20).contains(&rounds), "node {id} ran {rounds} rounds");
    }
    assert!(cluster.nodes[&leader].consensus.read_rounds() <= READERS / 10);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_three_voters_a_follower_read_needs_no_heartbeat_round() {
    const READS: u64 = 20;
    let cluster = Cluster::of_three(1000).await;
    let id = cluster.leader().await;
    let other = if id == 1 { 2 } else { 1 };
    let (leader, follower) = (&cluster.nodes[&id].consensus, &cluster.nodes[&other].consensus);
    let before = leader.read_rounds();
    for number in 0..READS {
        let written = cluster.region(id, &format!("r{number}"), None).await;
        let view = follower.read(ReadConsistency::Linearizable, soon()).await.unwrap();
        assert!(view.state().revision >= written.revision);
    }
    assert_eq!(leader.read_rounds(), before);

    let vote = follower.vote().await.unwrap();
    let turned = Vote::new(vote.leader_id.term + 1, other);
    for (node, vote) in [(other, turned), (4, vote), (id, vote)] {
        assert_eq!(
            leader.index_confirmed_by(FollowerConfirmation { node, vote }).await,
            None,
            "{node} {vote}"
        );
    }
    let confirmation = FollowerConfirmation { node: id, vote };
    assert_eq!(follower.index_confirmed_by(confirmation).await, None, "only the leader gives a read index");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolled_back_follower_does_not_confirm_reads() {
    let cluster = Cluster::of_three(1000).await;
    let id = cluster.leader().await;
    let other = if id == 1 { 2 } else { 1 };
    let (leader, follower) = (&cluster.nodes[&id].consensus, &cluster.nodes[&other].consensus);
    follower.read(ReadConsistency::Linearizable, soon()).await.unwrap();

    // Imitate a rollback: make the leader record that the follower's log was once longer than it is now.
    let once = follower.published().applied_index + 1_000;
    leader.others().record_held(other, once, once);
    let shortly = tokio::time::Instant::now() + Duration::from_secs(1);
    let refused = follower.read(ReadConsistency::Linearizable, shortly).await.unwrap_err();
    assert_eq!(refused, Unavailable::NoLeader);
    let ended = &cluster.ended;
    let is_rolled_back = |(node, why): &(u64, String)| *node == other && why.contains("was rolled back");
    cluster.wait_until(other, |_| ended.lock().iter().any(is_rolled_back)).await;
}
