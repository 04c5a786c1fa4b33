//! Scenario: the leader and one follower are cut off from the other three nodes. That follower then asks the leader
//! for a read index.

use std::time::Duration;

use crate::ReadConsistency;
use crate::mutant::Mutant;
use crate::tests::sim::cluster::{ClusterSize, SimCluster};
use crate::tests::sim::environment::runtime::time::{now, sleep};
use crate::tests::sim::membership;
use crate::tests::sim::run::scene;

const FIVE: ClusterSize =
    ClusterSize { nodes: 5, clients: 0, snapshot_entries: 1_000, trailing_entries: 100 };
const SERVED: &str = "a minority served a linearizable read";

async fn a_minority_reads(world: SimCluster) {
    assert!(membership::found(&world).await, "the cluster is bootstrapped");
    sleep(Duration::from_millis(200)).await;
    let leader = world.leader().expect("a leader");
    let mut majority: Vec<u64> = world.nodes().into_iter().filter(|id| *id != leader).collect();
    let follower = majority.pop().expect("a follower");
    for other in majority {
        for id in [leader, follower] {
            world.net().cut(id, other);
            world.net().cut(other, id);
        }
    }
    let is_served = world.at(follower, |node| async move {
        let deadline = now() + Duration::from_millis(300);
        node.read(ReadConsistency::Linearizable, deadline).await.is_ok()
    });
    if is_served.await.expect("the node is running") {
        world.oracle().fail(SERVED.to_owned());
    }
}

#[test]
fn two_nodes_out_of_five_cannot_serve_a_linearizable_read() {
    assert_eq!(scene(1, None, || FIVE, a_minority_reads).wrong, None);
}

#[test]
fn the_scenario_catches_a_leader_that_treats_any_follower_as_a_quorum() {
    let planted = Some((Mutant::SkipQuorumCheck, None));
    let wrong = scene(1, planted, || FIVE, a_minority_reads).wrong.unwrap_or_default();
    assert!(wrong.contains(SERVED), "{wrong:?}");
}
