//! Tests the guarantees of watch streams under faults. A stream delivers every change once and in order, and delivers
//! each revision atomically. A stream can be resumed, and its bookmarks are correct.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_chaos::chaos_fleet::ChaosFleet;
use reeve_chaos::chaos_fleet::NodeRole::{Follower, Leader};
use reeve_chaos::faults::node::kill::KillTarget;
use reeve_chaos::faults::{Fault, inject};
use reeve_chaos::watch::changes::ChangeWorkload;
use reeve_chaos::watch::checker::verify;
use reeve_chaos::watch::watchers::Watchers;
use reeve_chaos::watch::{Stream, StreamMessage};
use reeve_client::v1::watch_response::Event;
use reeve_client::v1::{GetClusterRequest, WatchRequest};
use reeve_local::{Builder, Fleet, Node, until};

const SEED: u64 = 11;
const FAULTS: [Fault; 6] = [
    Fault::Kill(KillTarget::Leader),
    Fault::Kill(KillTarget::All),
    Fault::Pause(Leader),
    Fault::Isolate(Leader),
    Fault::Freeze(Follower),
    Fault::SlowEverybody,
];
const HURT: Duration = Duration::from_millis(900);
const BETWEEN: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(120);
/// More entries than the log keeps, and enough for two snapshots.
const FAR: u64 = 150;

/// A registry that takes snapshots often. A node that was down for a while must then catch up from a snapshot.
fn registry() -> Builder {
    let no_regions: [&str; 0] = [];
    let settings = toml::toml! {
        [raft]
        snapshot_entries = 50
        trailing_entries = 10
    };
    Fleet::builder().regions(no_regions).node_settings(settings)
}

/// Keeps one node down while the others take a snapshot and purge their logs.
async fn fall_behind(fleet: &Fleet) -> Result<()> {
    let leader = fleet.leader().await?.id();
    let away = fleet.node(if leader == 3 { 2 } else { 3 })?;
    let before = applied(fleet).await?;
    away.kill9()?;
    until("more entries than the log keeps", TIMEOUT, async || {
        Ok((applied(fleet).await? > before + FAR).then_some(()))
    })
    .await?;
    away.start()?;
    fleet.wait_all_ready().await?;
    let first = until("the first event of a watch", TIMEOUT, async || first_of(away).await).await?;
    ensure!(
        matches!(first, Event::Compacted(_)),
        "a node that installed a snapshot must report older revisions as compacted: {first:?}"
    );
    Ok(())
}

/// The leader's applied index.
async fn applied(fleet: &Fleet) -> Result<u64> {
    let mut leader = fleet.leader().await?.api().cluster();
    let request = GetClusterRequest::default();
    Ok(leader.get_cluster(request).await?.into_inner().applied_index)
}

/// The first event of a watch that resumes after revision 1.
async fn first_of(node: &Node) -> Result<Option<Event>> {
    let request = WatchRequest { after_revision: 1, ..Default::default() };
    let mut stream = node.api().resolver().watch(request).await?.into_inner();
    Ok(stream.message().await?.and_then(|message| message.event))
}

/// Makes changes and injects faults while every kind of watcher is running. Then checks the streams that the watchers
/// received.
async fn play(
    world: &mut ChaosFleet,
    faults: &[Fault],
    seed: u64,
    is_enough: impl Fn(&[Stream]) -> bool,
) -> Result<(Vec<Stream>, Result<()>)> {
    let mut changes = ChangeWorkload::prepare(&world.fleet, seed).await?;
    let watchers = Watchers::begin(&world.fleet, 1, seed);
    let is_over = AtomicBool::new(false);
    let hurting = async {
        tokio::time::sleep(BETWEEN).await;
        for fault in faults {
            inject(world, *fault, HURT).await?;
            tokio::time::sleep(BETWEEN).await;
        }
        if !faults.is_empty() {
            fall_behind(&world.fleet).await?;
        }
        world.fleet.wait_all_ready().await?;
        until("enough messages to check", TIMEOUT, async || {
            Ok(watchers.with_streams(&is_enough).then_some(()))
        })
        .await
    };
    let hurting = async {
        let hurt = hurting.await;
        is_over.store(true, Ordering::Relaxed);
        hurt
    };
    let (hurt, ()) = tokio::join!(hurting, changes.go_on(&is_over));
    hurt?;
    let last = changes.last().await?;
    let streams = watchers.end(last).await;
    let verdict = verify(&streams, &changes.acked);
    Ok((streams, verdict.map(|()| println!("{} changes", changes.acked.len()))))
}

fn count(streams: &[Stream], is_wanted: impl Fn(&StreamMessage) -> bool) -> usize {
    let received = streams.iter().flat_map(|stream| &stream.messages);
    received.filter(|received| is_wanted(received)).count()
}

fn resumed(streams: &[Stream]) -> usize {
    let resumed = |stream: &&Stream| stream.after > 0 && !stream.messages.is_empty();
    streams.iter().filter(resumed).count()
}

fn deltas(streams: &[Stream]) -> usize {
    count(streams, |received| matches!(received, StreamMessage::Delta(..)))
}

fn bookmarks(streams: &[Stream]) -> usize {
    count(streams, |received| matches!(received, StreamMessage::Bookmark(_)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_receive_every_change_once_and_in_order_under_faults() -> Result<()> {
    let mut world = ChaosFleet::start(registry(), SEED).await?;
    let is_enough =
        |streams: &[Stream]| deltas(streams) > 500 && bookmarks(streams) > 50 && resumed(streams) > 30;
    let (streams, verdict) = play(&mut world, &FAULTS, SEED, is_enough).await?;
    let compacted = count(&streams, |received| matches!(received, StreamMessage::Compacted(_)));
    println!(
        "{} streams, {} of them resumed; {} changes delivered, {} bookmarks, {compacted} compacted",
        streams.len(),
        resumed(&streams),
        deltas(&streams),
        bookmarks(&streams)
    );
    verdict?;
    world.shutdown().await
}

/// Runs nodes with the injected bug `mutant` and no other fault. `verify` must report a violation of `property`.
async fn must_be_found(mutant: &str, property: &str) -> Result<()> {
    let mut world = ChaosFleet::start(registry().node_env("REEVE_MUTANT", mutant), SEED).await?;
    let is_enough = |streams: &[Stream]| deltas(streams) > 500 && bookmarks(streams) > 50;
    let (_, verdict) = play(&mut world, &[], SEED, is_enough).await?;
    let found = verdict.err().with_context(|| format!("the checker missed the injected bug {mutant}"))?;
    let found = format!("{found:#}");
    println!("{mutant}: {found}");
    ensure!(found.contains(property), "{mutant} violated a different property: {found}");
    world.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_catches_injected_bug_that_drops_a_change() -> Result<()> {
    must_be_found("watch_gap", "reliable").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_catches_injected_bug_that_sends_a_bookmark_early() -> Result<()> {
    must_be_found("bookmark_ahead", "bookmarkable").await
}
