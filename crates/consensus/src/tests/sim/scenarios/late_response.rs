//! Scenario: delayed append responses reach a leader that has since been partitioned.
//!
//! ```text
//! 1. The leader sends an entry to both followers, whose responses are delayed.
//! 2. From now on the leader's messages are blocked, and a read begins.
//! 3. The first response arrives and commits the entry. The leader sends an empty append, which never arrives.
//! 4. The second response arrives. It looks exactly like a response to the empty append, because both would
//!    acknowledge the same entry.
//! ```
//! If the leader took the second response as the answer to the empty append, it would wrongly conclude that it still
//! has a quorum. In practice, responses arrive this late when a frozen leader resumes. By then, another leader may
//! have taken over.

use std::time::Duration;

use reeve_domain::Actor;
use tokio::sync::oneshot;

use crate::mutant::Mutant;
use crate::tests::cluster::entry;
use crate::tests::sim::client::{region, say};
use crate::tests::sim::cluster::{ClusterSize, SimCluster, aside};
use crate::tests::sim::environment::runtime::time::{now, sleep};
use crate::tests::sim::membership;
use crate::tests::sim::run::scene;
use crate::{Consensus, ReadConsistency};

const THREE: ClusterSize =
    ClusterSize { nodes: 3, clients: 0, snapshot_entries: 1_000, trailing_entries: 100 };
/// Long enough for a message on a working link to arrive and be processed.
const STEP: Duration = Duration::from_millis(90);
const NOT_RECEIVED: &str = "a response that arrived in time was not processed";

async fn answers_come_late(world: SimCluster, idle: Duration) {
    let (net, oracle) = (world.net(), world.oracle());
    assert!(membership::found(&world).await, "the cluster is bootstrapped");
    say(&world, region("first"), "first").await.expect("an answer");
    sleep(idle).await;
    let id = world.leader().expect("a leader");
    let others: Vec<u64> = world.nodes().into_iter().filter(|other| *other != id).collect();

    others.iter().for_each(|other| net.cut(*other, id));
    let write = at(&world, id, |leader| async move {
        let entry = entry(Actor::Controller, Some("last"), region("last"));
        leader.propose(entry, now() + 5 * STEP).await.is_ok()
    });
    sleep(STEP).await;
    others.iter().for_each(|other| net.cut(id, *other));
    let unheard_since = now();

    let read = at(&world, id, |leader| async move {
        leader.read(ReadConsistency::Linearizable, now() + 4 * STEP).await.is_ok()
    });
    for other in others {
        sleep(STEP).await;
        net.mend(other, id);
    }
    if write.await != Ok(true) {
        return oracle.fail(NOT_RECEIVED.to_owned());
    }
    sleep(STEP).await;

    let age = world.consensus(id).expect("the node is running").staleness();
    let unheard = now() - unheard_since;
    let mut wrong = Vec::new();
    if read.await == Ok(true) {
        wrong.push("answers a linearizable read".to_owned());
    }
    if let Some(age) = age.filter(|age| *age < unheard) {
        wrong.push(format!("reports a staleness of only {age:?}"));
    }
    if !wrong.is_empty() {
        let wrong = wrong.join(" and ");
        oracle.fail(format!("a leader that has been cut off for {unheard:?} {wrong}"));
    }
}

/// Starts `work` on a node, and returns at once with a receiver for the result.
fn at<F>(
    world: &SimCluster,
    id: u64,
    work: impl FnOnce(Consensus) -> F + Send + 'static,
) -> oneshot::Receiver<bool>
where
    F: Future<Output = bool> + Send + 'static,
{
    let (world, (done, receiver)) = (world.clone(), oneshot::channel());
    aside(async move {
        // The scenario may have ended.
        let _ = done.send(world.at(id, work).await == Some(true));
    });
    receiver
}

/// Runs the scenario after idle periods of several lengths, and returns the failures.
fn wrong(planted: Option<Mutant>) -> Vec<String> {
    let planted = planted.map(|mutant| (mutant, None));
    let play = |seed| {
        let idle = STEP * seed;
        scene(seed.into(), planted, || THREE, move |world| answers_come_late(world, idle)).wrong
    };
    (1..=6).filter_map(play).collect()
}

#[test]
fn a_late_response_does_not_confirm_the_current_quorum() {
    assert_eq!(wrong(None), [""; 0]);
}

#[test]
fn the_scenario_catches_a_stream_timeout_that_counts_idle_time() {
    let wrong = wrong(Some(Mutant::SilenceFromAnswer));
    assert!(wrong.iter().any(|wrong| wrong == NOT_RECEIVED), "{wrong:?}");
}
