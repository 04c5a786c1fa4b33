//! One simulation run: bootstraps a cluster, runs clients and faults, heals, then checks the result.

use std::time::Duration;

use reeve_domain::digest::hex;

use super::client;
use super::cluster::{ClusterSize, SimCluster, aside, chance, drawn, pick};
use super::environment::executor::{self, here};
use super::environment::runtime::time::{now, sleep, timeout};
use super::faults::{Fault, storm};
use super::history::{History, tell};
use super::membership;
use super::oracle::Oracle;
use crate::ReadConsistency;
use crate::mutant::Mutant;

/// The time within which the cluster must fully recover after all faults have ended.
const HEALING: Duration = Duration::from_secs(150);
/// The time within which clients must be served again, even if recovery is not complete.
const SERVING: Duration = Duration::from_secs(10);
/// The timeout of a read at one node.
const ANSWERING: Duration = Duration::from_secs(2);
/// A run uses fewer than this many kinds of fault. The number is small, so that the chosen kinds overlap often.
const KINDS_MAX: u64 = 9;

/// An optional bug to inject, and the node that gets the bug. If no node is given, all nodes get the bug.
pub type InjectedBug = Option<(Mutant, Option<u64>)>;

/// The result of a run.
#[derive(Debug)]
pub struct RunReport {
    pub wrong: Option<String>,
    /// A hash of the run. The same seed always gives the same hash.
    pub hash: u64,
    pub history: History,
    pub acknowledged: usize,
}

/// Runs the random simulation for one seed.
pub fn play(seed: u64, planted: InjectedBug, faults: &[Fault]) -> RunReport {
    let faults = faults.to_vec();
    scene(seed, planted, size, move |world| async move {
        let kinds = kinds(faults);
        tell(format!("seed {seed}: {:?}, {kinds:?}", world.size()));
        whole(&world, &kinds).await;
    })
}

/// Runs a scenario in a new simulated cluster. `size` is called inside the simulation, so it can use the simulation's
/// random number generator.
pub fn scene<F>(
    seed: u64,
    planted: InjectedBug,
    size: fn() -> ClusterSize,
    what: impl FnOnce(SimCluster) -> F + Send + 'static,
) -> RunReport
where
    F: Future<Output = ()> + Send,
{
    if std::env::var_os("RUST_LOG").is_some() {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        // Another test may have installed a subscriber already.
        let _ = tracing_subscriber::fmt().with_env_filter(filter).try_init();
    }
    let folder = scratch();
    let path = folder.path().to_owned();
    let (ran, core) = executor::run(seed, planted, async move {
        let oracle = Oracle::default();
        let world = SimCluster::new(size(), path, oracle.clone());
        let went = timeout(Duration::from_secs(1_800), what(world.clone())).await;
        if went.is_err() {
            oracle.fail("the run does not end".to_owned());
        }
        world.end();
        let nodes = world.running();
        nodes.into_iter().for_each(|node| world.crash(node));
        (oracle.wrong(), oracle.acknowledged())
    });
    drop(folder);
    let history = std::mem::take(&mut *core.history.lock());
    let (wrong, acknowledged) = ran.unwrap_or_else(|panic| (Some(format!("a panic: {panic}")), 0));
    RunReport { wrong, hash: history.hash() ^ core.polls().rotate_left(32), history, acknowledged }
}

/// A directory for snapshots, in memory if possible, so that syncs are fast.
fn scratch() -> tempfile::TempDir {
    let mut make = tempfile::Builder::new();
    let make = make.prefix("reeve-sim-");
    make.tempdir_in("/dev/shm").or_else(|_| make.tempdir()).expect("a folder for snapshots")
}

fn size() -> ClusterSize {
    ClusterSize {
        nodes: if chance(70) { 3 } else { 5 },
        clients: drawn(2..7),
        snapshot_entries: drawn(8..80),
        trailing_entries: drawn(0..12),
    }
}

fn kinds(mut all: Vec<Fault>) -> Vec<Fault> {
    here().inspect(|core| core.chance.lock().shuffle(&mut all));
    all.truncate(drawn(1..KINDS_MAX) as usize);
    all
}

async fn whole(world: &SimCluster, kinds: &[Fault]) {
    if !membership::found(world).await {
        return world.oracle().fail("the cluster was not bootstrapped".to_owned());
    }
    tell("bootstrapped");
    for number in 0..world.size().clients {
        aside(client::play(world.clone(), number));
    }
    let long = Duration::from_millis(drawn(2_000..6_000));
    let under_way = storm(world, kinds, long).await;
    // Faults normally end by themselves. But a fault may be waiting for a node that cannot respond until the cluster
    // is healed. So heal first, and then wait for the faults to end.
    sleep(Duration::from_millis(drawn(0..2_000))).await;
    heal(world).await;
    if !world.until(2 * HEALING, || under_way.is_over()).await {
        return world.oracle().fail("a fault is still in progress after healing".to_owned());
    }
    heal(world).await;
    serves(world).await;
    sleep(Duration::from_millis(drawn(0..2_000))).await;
    world.end();
    verify(world).await;
    if chance(25) {
        tell("the power fails everywhere");
        let nodes = world.nodes();
        nodes.iter().for_each(|node| world.crash(*node));
        heal(world).await;
        verify(world).await;
    }
}

async fn heal(world: &SimCluster) {
    tell("all faults are healed");
    world.net().heal();
    let Some(core) = here() else { return };
    core.skew_ms.lock().clear();
    for node in world.nodes() {
        core.go_on(node);
        world.disk(node).inspect(|disk| disk.heal());
        world.start(node).await;
    }
}

/// Requires that one write and one linearizable read succeed within `SERVING`.
async fn serves(world: &SimCluster) {
    let (began, serial) = (now(), world.serial());
    let end = began + SERVING;
    let (name, request) = (format!("healed-{serial}"), format!("after-{serial}"));
    let mut written = None;
    while written.is_none() && now() < end {
        written = client::say(world, client::region(&name), &request).await;
    }
    let mut is_read = false;
    // A node may still be catching up, so try the next one after a timeout, as a client would.
    let mut target = pick(&world.running());
    while let Some(node) = target.filter(|_| written.is_some() && !is_read && now() < end) {
        let deadline = end.min(now() + ANSWERING);
        let read = world.at(node, move |consensus| async move {
            consensus.read(ReadConsistency::Linearizable, deadline).await.is_ok()
        });
        is_read = read.await == Some(true);
        let running = world.running();
        target = running.iter().find(|id| **id > node).or(running.first()).copied();
    }
    tell(format!("served again after {:?}", now() - began));
    if !is_read && world.oracle().wrong().is_none() {
        let what = if written.is_some() { "read" } else { "written" };
        let why = format!("nothing could be {what} within {SERVING:?} of healing:{}", status_report(world));
        world.oracle().fail(why);
    }
}

/// Requires that the membership settles, that all nodes reach the same State, and that this State contains every
/// acknowledged write.
async fn verify(world: &SimCluster) {
    // A join that began during the faults may complete only now.
    let settled = world
        .until(HEALING, || !world.is_anybody_coming() && membership::is_settled(world, world.nodes().len()))
        .await;
    let nodes = world.nodes();
    if !settled {
        let why = format!("the membership of {nodes:?} does not settle:{}", status_report(world));
        if world.oracle().wrong().is_none() {
            world.oracle().fail(why);
        }
        return;
    }
    let end = now() + HEALING;
    for node in nodes {
        let (floor, deadline) = (world.oracle().floor(), end);
        let read = world
            .at(node, move |consensus| async move {
                consensus.read(ReadConsistency::Linearizable, deadline).await
            })
            .await;
        match read {
            Some(Ok(view)) => world.oracle().read(node, view.state(), floor),
            other => {
                let why = other.map(|read| read.err());
                world
                    .oracle()
                    .fail(format!("node {node} cannot be read ({why:?}): {}", status_report(world)));
                return;
            }
        }
    }
    let same = || {
        let revisions: Vec<_> = states(world).into_iter().map(|(_, index, _)| index).collect();
        revisions.windows(2).all(|pair| pair[0] == pair[1])
    };
    if !world.until(HEALING, same).await {
        return world.oracle().fail("the nodes do not reach the same applied index".to_owned());
    }
    let states = states(world);
    for (node, index, hash) in &states {
        if let Some(consensus) = world.consensus(*node) {
            world.oracle().holds(*node, &consensus.published().state);
        }
        if *hash != states[0].2 {
            world
                .oracle()
                .fail(format!("node {node}'s State at entry {index} differs from node {}'s", states[0].0));
        }
    }
    tell(format!("all States have the hash {}", states.first().map(|s| s.2.clone()).unwrap_or_default()));
}

/// Describes each running node's view of the Raft group, for a failure message.
fn status_report(world: &SimCluster) -> String {
    let groups: Vec<_> = world
        .running()
        .into_iter()
        .filter_map(|id| world.consensus(id).map(|consensus| (id, consensus)))
        .map(|(id, consensus)| {
            let status = consensus.status();
            let group = consensus.group();
            format!(
                "\n  node {id} in term {}: leader {:?}, voters {:?}, learners {:?}, last {}, committed {}, applied {}, matched {:?}",
                status.term,
                status.leader,
                group.configs,
                group.learners,
                status.last_index,
                status.commit_index,
                status.applied_index,
                group.matched,
            )
        })
        .collect();
    groups.concat()
}

fn states(world: &SimCluster) -> Vec<(u64, u64, String)> {
    let running = world.running().into_iter();
    running
        .filter_map(|id| world.consensus(id).map(|consensus| (id, consensus.published())))
        .map(|(id, published)| (id, published.applied_index, hex(&published.state.hash())))
        .collect()
}
