//! Another scene: a follower whose disk stands still is sent a snapshot of what it has taken already, and not flushed.
//! It has nothing to install, and must not say that it holds what a crash would take.

use std::time::Duration;

use reeve_domain::Actor;

use super::super::cluster::entry;
use super::day::scene;
use super::ground::time::{now, sleep};
use super::world::{Size, World};
use super::{client, roll};
use crate::mutant::Mutant;

const THREE: Size = Size {
    nodes: 3,
    clients: 0,
    snapshot_entries: 1_000,
    trailing_entries: 0,
};
const STALL: Duration = Duration::from_secs(5);

async fn a_snapshot_brings_nothing_new(world: World) {
    assert!(roll::found(&world).await, "the cluster is founded");
    let id = world.leader().expect("a leader");
    let slow = world.nodes().into_iter().find(|other| *other != id);
    let slow = slow.expect("a follower");
    let (leader, disk) = (
        world.consensus(id).expect("it runs"),
        world.disk(slow).expect("a disk"),
    );

    disk.stall(STALL);
    let written = world.at(id, |leader| async move {
        for name in ["one", "two", "three"] {
            let entry = entry(Actor::Pilot, None, client::region(name));
            leader
                .propose(entry, now() + STALL)
                .await
                .expect("two are enough");
        }
        // The follower hears what is committed.
        sleep(Duration::from_millis(100)).await;
        leader.snapshot_now().await.expect("a snapshot");
        leader.status().last_index
    });
    let last = written.await.expect("it runs");

    let matched = || leader.group().matched[&slow];
    assert!(
        world.until(3 * STALL, || matched() >= last).await,
        "it catches up"
    );
    let durable = disk.durable_end();
    if durable < last {
        let why = format!("node {slow} is said to hold entry {last}, and has flushed {durable}");
        world.oracle().fail(why);
    }
}

fn wrong(planted: Option<Mutant>) -> Option<String> {
    let planted = planted.map(|mutant| (mutant, None));
    scene(1, planted, || THREE, a_snapshot_brings_nothing_new).wrong
}

#[test]
fn a_snapshot_of_what_a_node_has_is_answered_when_that_is_flushed() {
    assert_eq!(wrong(None), None);
}

#[test]
fn an_answer_to_a_snapshot_before_the_flush_is_found() {
    let wrong = wrong(Some(Mutant::SnapshotBeforeFlush)).unwrap_or_default();
    assert!(wrong.contains("is said to hold"), "{wrong:?}");
}
