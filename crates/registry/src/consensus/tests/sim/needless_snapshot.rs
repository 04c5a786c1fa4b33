//! Two scenes in which a follower is sent a snapshot of entries that it has taken already, because its answers were not
//! heard: it has not flushed them yet, or it has more than them and does not know that they are committed.

use std::time::Duration;

use reeve_domain::Actor;

use super::super::cluster::entry;
use super::day::scene;
use super::ground::time::{now, sleep};
use super::world::{Size, World, aside};
use super::{client, roll};
use crate::consensus::{Consensus, guards};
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

async fn a_snapshot_ends_inside_the_log(world: World) {
    const STEP: Duration = Duration::from_millis(90);
    assert!(roll::found(&world).await, "the cluster is founded");
    sleep(STEP).await;
    let (net, id) = (world.net(), world.leader().expect("a leader"));
    let others: Vec<u64> = world.nodes().into_iter().filter(|other| *other != id).collect();
    let (unheard, other) = (others[0], others[1]);

    // Both take the first entry, and one the second, too. That one does not hear that the first is committed.
    others.iter().for_each(|from| net.cut(*from, id));
    for (name, last_to_take_it) in [("one", other), ("two", unheard)] {
        let world = world.clone();
        aside(async move {
            let entry = entry(Actor::Pilot, None, client::region(name));
            let write = |leader: Consensus| async move { leader.propose(entry, now() + STALL).await };
            world.at(id, write).await;
        });
        sleep(STEP).await;
        net.cut(id, last_to_take_it);
    }
    net.mend(other, id);
    sleep(STEP).await;
    let made = world.at(id, |leader| async move {
        leader.snapshot_now().await.expect("it is begun");
        sleep(STEP).await;
        let snapshot = leader.raft().get_snapshot().await.expect("it runs");
        (
            leader.vote().await.expect("a vote"),
            snapshot.expect("it is made"),
        )
    });
    let (vote, snapshot) = made.await.expect("it runs");
    // It overtakes every heartbeat.
    let taken = world.at(unheard, |follower| async move {
        guards::install(follower.raft(), vote, snapshot).await.is_ok()
    });
    assert_eq!(taken.await, Some(true));
    net.heal();

    let last = world.consensus(id).expect("it runs").status().last_index;
    let follower = world.consensus(unheard).expect("it runs");
    let has_all = || follower.published().applied_index >= last;
    assert!(world.until(STALL, has_all).await, "it catches up");
}

fn wrong<F>(planted: Option<Mutant>, what: fn(World) -> F) -> Option<String>
where
    F: Future<Output = ()> + Send + 'static,
{
    scene(1, planted.map(|mutant| (mutant, None)), || THREE, what).wrong
}

#[test]
fn a_snapshot_of_what_a_node_has_is_answered_when_that_is_flushed() {
    assert_eq!(wrong(None, a_snapshot_brings_nothing_new), None);
}

#[test]
fn an_answer_to_a_snapshot_before_the_flush_is_found() {
    let wrong = wrong(Some(Mutant::SnapshotBeforeFlush), a_snapshot_brings_nothing_new).unwrap_or_default();
    assert!(wrong.contains("is said to hold"), "{wrong:?}");
}

#[test]
fn a_follower_that_has_more_than_a_snapshot_goes_on_with_its_log() {
    assert_eq!(wrong(None, a_snapshot_ends_inside_the_log), None);
}

#[test]
fn a_snapshot_that_is_installed_inside_a_log_is_found() {
    let wrong = wrong(Some(Mutant::SnapshotInsideLog), a_snapshot_ends_inside_the_log).unwrap_or_default();
    assert!(wrong.contains("expect submitted"), "{wrong:?}");
}
