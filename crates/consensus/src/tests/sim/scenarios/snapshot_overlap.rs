//! Scenarios in which a snapshot overlaps a follower's own log.
//!
//! The follower's entries are in one of three states: not yet flushed, not known to be committed, or written in a later
//! term than the snapshot's last entry.

use std::pin::pin;
use std::time::Duration;

use openraft::EntryPayload;
use openraft::alias::SnapshotOf;
use openraft::raft::AppendEntriesRequest;
use reeve_domain::Actor;

use crate::Consensus;
use crate::mutant::Mutant;
use crate::network::workarounds;
use crate::snapshot::SnapshotFile;
use crate::tests::cluster::entry;
use crate::tests::sim::cluster::{ClusterSize, SimCluster, aside};
use crate::tests::sim::environment::runtime::time::{now, sleep};
use crate::tests::sim::run::scene;
use crate::tests::sim::{client, membership};
use crate::types::{C, Entry, LogId, Vote, log_id};

const THREE: ClusterSize = ClusterSize { nodes: 3, clients: 0, snapshot_entries: 1_000, trailing_entries: 0 };
/// With these settings, the leader keeps its log entries after a snapshot, so it never needs to send a snapshot. A
/// follower gets a snapshot only from the scenario itself.
const WITH_LOG: ClusterSize = ClusterSize { trailing_entries: 100, ..THREE };
const STALL: Duration = Duration::from_secs(5);
const STEP: Duration = Duration::from_millis(90);

/// Returns the leader's vote, and a snapshot of the leader's current State.
async fn snapshot_of(leader: Consensus) -> (Vote, SnapshotOf<C, SnapshotFile>) {
    leader.snapshot_now().await.expect("the snapshot is triggered");
    sleep(STEP).await;
    let snapshot = leader.raft().get_snapshot().await.expect("the node is running");
    (leader.vote().await.expect("a vote"), snapshot.expect("the snapshot exists"))
}

async fn write_three(leader: &Consensus) {
    for name in ["one", "two", "three"] {
        let entry = entry(Actor::Controller, None, client::region(name));
        let written = leader.propose(entry, now() + STALL).await;
        written.expect("two nodes are a quorum");
    }
}

/// Makes a follower miss three entries. Returns the follower's id, the leader's vote, and a snapshot that covers those
/// entries.
async fn left_behind(world: &SimCluster) -> (u64, Vote, SnapshotOf<C, SnapshotFile>) {
    assert!(membership::found(world).await, "the cluster is bootstrapped");
    sleep(STEP).await;
    let id = world.leader().expect("a leader");
    let behind = world.nodes().into_iter().find(|other| *other != id);
    let behind = behind.expect("a follower");
    world.net().cut(id, behind);
    let made = world.at(id, |leader| async move {
        write_three(&leader).await;
        snapshot_of(leader).await
    });
    let (vote, mut sent) = made.await.expect("the node is running");
    // Each node has its own key, so encrypt the snapshot again for the follower.
    let store = |node| world.consensus(node).expect("the node is running").snapshots().clone();
    let (meta, state) = store(id).load(&sent.snapshot).expect("the snapshot is intact");
    let mut writer = store(behind).writer(&meta).expect("a draft");
    writer.write_state(&state).expect("the State is written");
    sent.snapshot = writer.finish().expect("the snapshot is written");
    (behind, vote, sent)
}

async fn entries_overtake_a_snapshot(world: SimCluster) {
    let (id, vote, snapshot) = left_behind(&world).await;
    let last = snapshot.meta.last_log_id.expect("an entry").index;
    let (inside, disk) = (world.clone(), world.disk(id).expect("a disk"));
    let durable = world.at(id, move |follower| async move {
        // Start installing the snapshot while the follower still lacks the entries. Poll the future only once, so
        // that the installation stays suspended while the entries arrive.
        let mut install = pin!(workarounds::install(follower.raft(), vote, snapshot));
        assert!(futures::poll!(&mut install).is_pending());
        sleep(STEP).await;
        disk.stall(STALL);
        inside.net().heal();
        let has_all = || follower.published().applied_index >= last;
        assert!(inside.until(STALL / 2, has_all).await, "the entries arrive");
        assert!(disk.durable_end() < last, "the entries are not flushed yet");
        install.await.expect("the node is running");
        disk.durable_end()
    });
    let durable = durable.await.expect("the node is running");
    if durable < last {
        let why = format!("node {id} acknowledged entry {last}, but has flushed only up to {durable}");
        world.oracle().fail(why);
    }
}

/// Sends a blank entry to `follower` in the name of the leader that holds `vote`. Returns whether the follower
/// accepted the entry.
async fn append(follower: &Consensus, vote: Vote, previous: LogId) -> bool {
    let leader = vote.leader_id;
    let request = AppendEntriesRequest {
        vote,
        prev_log_id: Some(previous),
        entries: vec![Entry {
            log_id: log_id(leader.term, leader.node_id, previous.index + 1),
            payload: EntryPayload::Blank,
        }],
        leader_commit: None,
    };
    let answer = follower.raft().append_entries(request).await;
    answer.is_ok_and(|answer| answer.is_ok())
}

/// Imitates two leaders of later terms. The first leader appends an entry on the lagging follower only. The second
/// leader then sends the snapshot to that follower.
async fn a_log_ends_with_a_later_leader(world: SimCluster) {
    let (id, vote, snapshot) = left_behind(&world).await;
    let last = snapshot.meta.last_log_id.expect("an entry");
    let later = move |terms| Vote::new_committed(vote.leader_id.term + terms, vote.leader_id.node_id);
    world.net().cut(id, vote.leader_id.node_id);
    let goes_on = world.at(id, move |follower| async move {
        let own = follower.raft().with_raft_state(|state| state.log_ids.last().copied());
        let own = own.await.expect("the node is running").expect("an entry");
        assert!(append(&follower, later(1), own).await);
        let installed = workarounds::install(follower.raft(), later(2), snapshot).await;
        installed.is_ok() && append(&follower, later(2), last).await
    });
    if goes_on.await != Some(true) {
        world.oracle().fail(format!("node {id} cannot append after its snapshot"));
    }
}

async fn a_snapshot_brings_nothing_new(world: SimCluster) {
    assert!(membership::found(&world).await, "the cluster is bootstrapped");
    let id = world.leader().expect("a leader");
    let slow = world.nodes().into_iter().find(|other| *other != id);
    let slow = slow.expect("a follower");
    let (leader, disk) =
        (world.consensus(id).expect("the node is running"), world.disk(slow).expect("a disk"));

    disk.stall(STALL);
    let written = world.at(id, |leader| async move {
        write_three(&leader).await;
        // Let the follower learn the commit index.
        sleep(Duration::from_millis(100)).await;
        leader.snapshot_now().await.expect("a snapshot");
        leader.status().last_index
    });
    let last = written.await.expect("the node is running");

    let matched = || leader.group().matched[&slow];
    assert!(world.until(3 * STALL, || matched() >= last).await, "the follower catches up");
    let durable = disk.durable_end();
    if durable < last {
        let why = format!("node {slow} acknowledged entry {last}, but has flushed only up to {durable}");
        world.oracle().fail(why);
    }
}

async fn a_snapshot_ends_inside_the_log(world: SimCluster) {
    assert!(membership::found(&world).await, "the cluster is bootstrapped");
    sleep(STEP).await;
    let (net, id) = (world.net(), world.leader().expect("a leader"));
    let others: Vec<u64> = world.nodes().into_iter().filter(|other| *other != id).collect();
    let (unheard, other) = (others[0], others[1]);

    // Both followers receive the first entry, but only the follower `unheard` receives the second entry. That
    // follower never learns that the first entry is committed.
    others.iter().for_each(|from| net.cut(*from, id));
    for (name, last_to_take_it) in [("one", other), ("two", unheard)] {
        let world = world.clone();
        aside(async move {
            let entry = entry(Actor::Controller, None, client::region(name));
            let write = |leader: Consensus| async move { leader.propose(entry, now() + STALL).await };
            world.at(id, write).await;
        });
        sleep(STEP).await;
        net.cut(id, last_to_take_it);
    }
    net.mend(other, id);
    sleep(STEP).await;
    let (vote, snapshot) = world.at(id, snapshot_of).await.expect("the node is running");
    // The snapshot arrives before any heartbeat.
    let taken = world.at(unheard, |follower| async move {
        workarounds::install(follower.raft(), vote, snapshot).await.is_ok()
    });
    assert_eq!(taken.await, Some(true));
    net.heal();

    let last = world.consensus(id).expect("the node is running").status().last_index;
    let follower = world.consensus(unheard).expect("the node is running");
    let has_all = || follower.published().applied_index >= last;
    assert!(world.until(STALL, has_all).await, "the follower catches up");
}

fn wrong<F>(planted: Option<Mutant>, size: fn() -> ClusterSize, what: fn(SimCluster) -> F) -> Option<String>
where
    F: Future<Output = ()> + Send + 'static,
{
    scene(1, planted.map(|mutant| (mutant, None)), size, what).wrong
}

#[test]
fn a_follower_flushes_the_entries_that_a_snapshot_covers_before_acknowledging_the_snapshot() {
    assert_eq!(wrong(None, || THREE, a_snapshot_brings_nothing_new), None);
    assert_eq!(wrong(None, || WITH_LOG, entries_overtake_a_snapshot), None);
}

#[test]
fn a_follower_can_append_after_a_snapshot_replaces_its_entries_from_a_later_term() {
    assert_eq!(wrong(None, || WITH_LOG, a_log_ends_with_a_later_leader), None);
}

#[test]
fn the_scenario_catches_a_follower_that_keeps_a_later_tail_after_a_snapshot() {
    let planted = Some(Mutant::KeepLaterTail);
    let wrong = wrong(planted, || WITH_LOG, a_log_ends_with_a_later_leader).unwrap_or_default();
    assert!(wrong.contains("Some(upto) > self.last()"), "{wrong:?}");
}

#[test]
fn a_follower_whose_log_extends_past_a_snapshot_catches_up() {
    assert_eq!(wrong(None, || THREE, a_snapshot_ends_inside_the_log), None);
}
