//! The simulated cluster: real consensus nodes, the network between the nodes, and disks that survive a node's crash.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use reeve_domain::{Applied, Refusal, Revision, State};
use reeve_storage::envelope::EnvelopeKey;
use tokio::sync::oneshot;
use tonic::transport::Channel;

use super::environment::archive::{SimArchive, keep_whole};
use super::environment::disk::Disk;
use super::environment::executor::{TaskOwner, WORLD, here};
use super::environment::network::{Listener, Net};
use super::environment::runtime;
use super::environment::runtime::time::{now, sleep, timeout};
use super::environment::transport::{MemoryChannel, spawn_as};
use super::history::tell;
use super::oracle::Oracle;
use crate::snapshot::SnapshotStore;
use crate::{
    AppliedSink, Consensus, Dialer, Fatal, ForwardedProposal, NotDurable, PeerHandlers, Settings, Timing,
    data_dir,
};

pub const CLUSTER: &str = "test";

/// The size of a simulated cluster, and how soon its logs are purged.
#[derive(Clone, Debug)]
pub struct ClusterSize {
    pub nodes: u64,
    pub clients: u64,
    pub snapshot_entries: u64,
    pub trailing_entries: u64,
}

/// How far the timestamp of a log entry may be ahead of the true time.
///
/// The fault `ClockJump` stays within this limit, but the fault `ClockFarAhead` sets one node's clock a year ahead. So
/// a timestamp beyond the limit shows that the leader trusted that one wrong clock.
const AHEAD_MAX_MS: u64 = 2 * 3_600_000;

/// A handle to the simulated cluster. It is cheap to clone.
#[derive(Clone)]
pub struct SimCluster(Arc<Inner>);

struct Inner {
    size: ClusterSize,
    folder: PathBuf,
    nodes: Mutex<BTreeMap<u64, Node>>,
    serial: AtomicU64,
    over: AtomicBool,
    /// The number of joins in progress.
    coming: AtomicU64,
    /// Set while one fault has the exclusive right to remove a node.
    locked: AtomicBool,
    pub net: Net,
    pub oracle: Oracle,
}

#[derive(Default)]
struct Node {
    disk: Disk,
    sim_archive: SimArchive,
    life: u64,
    consensus: Option<Consensus>,
    /// The node was removed, and is never started again.
    is_gone: bool,
    is_starting: bool,
    is_being_removed: bool,
    /// The node is temporarily kept from restarting.
    is_away: bool,
}

impl SimCluster {
    pub fn new(size: ClusterSize, folder: PathBuf, oracle: Oracle) -> SimCluster {
        SimCluster(Arc::new(Inner {
            size,
            folder,
            nodes: Mutex::default(),
            serial: AtomicU64::new(0),
            over: AtomicBool::new(false),
            coming: AtomicU64::new(0),
            locked: AtomicBool::new(false),
            net: Net::default(),
            oracle,
        }))
    }

    pub fn size(&self) -> &ClusterSize {
        &self.0.size
    }

    pub fn net(&self) -> &Net {
        &self.0.net
    }

    pub fn oracle(&self) -> &Oracle {
        &self.0.oracle
    }

    /// A unique number.
    pub fn serial(&self) -> u64 {
        self.0.serial.fetch_add(1, Ordering::Relaxed)
    }

    /// Stops the clients from starting new requests.
    pub fn end(&self) {
        self.0.over.store(true, Ordering::Relaxed);
    }

    pub fn is_over(&self) -> bool {
        self.0.over.load(Ordering::Relaxed) || self.0.oracle.wrong().is_some()
    }

    /// The nodes that have not been removed, running or not.
    pub fn nodes(&self) -> Vec<u64> {
        let nodes = self.0.nodes.lock();
        let belong = nodes.iter().filter(|(_, node)| !node.is_gone);
        belong.map(|(id, _)| *id).collect()
    }

    pub fn running(&self) -> Vec<u64> {
        let nodes = self.0.nodes.lock();
        let running = nodes.iter().filter(|(_, node)| node.consensus.is_some());
        running.map(|(id, _)| *id).collect()
    }

    pub fn consensus(&self, id: u64) -> Option<Consensus> {
        self.0.nodes.lock().get(&id)?.consensus.clone()
    }

    pub fn disk(&self, id: u64) -> Option<Disk> {
        Some(self.0.nodes.lock().get(&id)?.disk.clone())
    }

    pub fn sim_archive(&self, id: u64) -> Option<SimArchive> {
        Some(self.0.nodes.lock().get(&id)?.sim_archive.clone())
    }

    /// The leader with the highest term, among the leaders that the running nodes report.
    pub fn leader(&self) -> Option<u64> {
        let believed = self.running().into_iter().filter_map(|id| {
            let now = self.consensus(id)?.leadership().borrow().clone();
            now.leader.map(|leader| (now.term, leader))
        });
        believed.max().map(|(_, leader)| leader)
    }

    /// Runs `work` as a task of a node. Returns `None` if the node is not running, or dies before `work` finishes.
    pub async fn at<T, F>(&self, id: u64, work: impl FnOnce(Consensus) -> F) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (owner, consensus) = {
            let nodes = self.0.nodes.lock();
            let node = nodes.get(&id)?;
            (owner(id, node.life), node.consensus.clone()?)
        };
        let (sender, receiver) = oneshot::channel();
        let work = work(consensus);
        spawn_as(owner, async move {
            // The caller may be gone.
            let _ = sender.send(work.await);
        });
        receiver.await.ok()
    }

    /// Starts a node from the contents of its disk.
    pub async fn start(&self, id: u64) {
        let (owner, disk, sim_archive) = {
            let mut nodes = self.0.nodes.lock();
            let node = nodes.entry(id).or_default();
            if node.consensus.is_some() || node.is_starting || node.is_gone || node.is_away {
                return;
            }
            node.life += 1;
            node.is_starting = true;
            (owner(id, node.life), node.disk.clone(), node.sim_archive.clone())
        };
        tell(format!("node {id} starts"));
        let (sender, receiver) = oneshot::channel();
        let world = self.clone();
        spawn_as(owner, async move {
            // The caller may be gone.
            let _ = sender.send(world.open(owner, disk, sim_archive).await);
        });
        let consensus = match receiver.await {
            // The node crashed while starting.
            Err(_) => return,
            Ok(Ok(consensus)) => consensus,
            Ok(Err(error)) => return self.0.oracle.fail(format!("node {id} does not start: {error}")),
        };
        let mut nodes = self.0.nodes.lock();
        let Some(node) = nodes.get_mut(&id).filter(|node| node.life == owner.life && node.is_starting) else {
            // The node crashed just after starting. Drop its handle outside the lock.
            drop(nodes);
            return drop(consensus);
        };
        let service = consensus.peer_service(false);
        self.0.net.open(id, Listener { owner, service });
        spawn_as(owner, watch(consensus.clone(), self.0.oracle.clone(), owner.life));
        spawn_as(owner, keep_whole(self.clone(), id));
        node.is_starting = false;
        node.consensus = Some(consensus);
    }

    async fn open(
        &self,
        owner: TaskOwner,
        disk: Disk,
        sim_archive: SimArchive,
    ) -> std::io::Result<Consensus> {
        let data_dir = self.0.folder.join(format!("n{}", owner.node));
        std::fs::create_dir_all(&data_dir)?;
        Consensus::make_folder(&data_dir, CLUSTER, owner.node)?;
        let settings = Settings {
            node_id: owner.node,
            cluster: CLUSTER.into(),
            data_dir: data_dir.clone(),
            timing: Timing::LAN,
            snapshot_entries: self.0.size.snapshot_entries,
            trailing_entries: self.0.size.trailing_entries,
            // This long interval turns off the divergence check, which would use a real thread. Instead, the
            // simulation compares the nodes' States at the end of the run.
            compare_every: Duration::from_secs(24 * 3600),
            // Make the run independent of the host's real disk.
            disk: crate::DiskSettings {
                reserve_bytes: 0,
                ballast_bytes: 0,
                slow_flush: Duration::from_secs(24 * 3600),
            },
        };
        let monitor = crate::disk::DiskMonitor::open(data_dir.clone(), settings.disk)?;
        let ear = Arc::new(OracleSink {
            node: owner.node,
            oracle: self.0.oracle.clone(),
            sim_archive: sim_archive.clone(),
        });
        let (node, oracle) = (owner.node, self.0.oracle.clone());
        let fatal = Fatal::new(move |why| oracle.fail(format!("node {node} cannot go on: {why}")));
        let dialer = Arc::new(MemoryDialer { net: self.0.net.clone(), node });
        let folder = data_dir::DataDirLock::take(&data_dir, CLUSTER, owner.node)?;
        let sealer = EnvelopeKey::new(&[node as u8; 32]);
        let snapshots = SnapshotStore::open(data_dir.join("snapshots"), CLUSTER, sealer)?;
        let flushed = disk.clone();
        let opened = crate::OpenedStorage {
            folder,
            best: snapshots.best(disk.purged()),
            snapshots,
            log: disk.open(owner),
            save_mark: Arc::new(|| Ok(())),
            flushing_for: Arc::new(|| None),
            flushed: Arc::new(move || flushed.durable_end()),
            disk: monitor,
        };
        Consensus::begin(settings, opened, dialer, ear, Arc::new(SimHandlers(sim_archive)), fatal).await
    }

    /// Crashes a node: its tasks stop wherever they are, and its disk may lose unflushed writes.
    pub fn crash(&self, id: u64) {
        let (consensus, disk) = {
            let mut nodes = self.0.nodes.lock();
            let Some(node) = nodes.get_mut(&id) else { return };
            node.is_starting = false;
            (node.consensus.take(), node.disk.clone())
        };
        self.0.net.close(id);
        here().inspect(|core| core.kill(id));
        drop(consensus);
        let (kept, all) = disk.crash();
        tell(format!("node {id} crashes; {kept} of {all} unflushed writes are kept"));
    }

    /// Shuts a node down gracefully.
    pub async fn stop(&self, id: u64) {
        tell(format!("node {id} is stopped gracefully"));
        let goodbye = self.at(id, |consensus| async move { consensus.shutdown().await });
        let _ = timeout(Duration::from_secs(12), goodbye).await;
        self.crash(id);
    }

    /// Stops a removed node permanently.
    pub fn bury(&self, id: u64) {
        if let Some(node) = self.0.nodes.lock().get_mut(&id) {
            node.is_gone = true;
        }
        self.crash(id);
    }

    /// Sets whether this node must stay down. While `is_away` is true, `start` does nothing for the node.
    pub fn keep_away(&self, id: u64, is_away: bool) {
        if let Some(node) = self.0.nodes.lock().get_mut(&id) {
            node.is_away = is_away;
        }
    }

    /// Reserves the exclusive right to remove a node. Returns false if a removal is already in progress.
    pub fn lock_removals(&self) -> bool {
        let nodes = self.0.nodes.lock();
        let is_free = nodes.values().all(|node| node.is_gone || !node.is_being_removed);
        is_free && !self.0.locked.swap(true, Ordering::Relaxed)
    }

    pub fn are_removals_locked(&self) -> bool {
        self.0.locked.load(Ordering::Relaxed)
    }

    pub fn unlock_removals(&self) {
        self.0.locked.store(false, Ordering::Relaxed);
    }

    /// Marks a node as being removed, unless that would leave fewer than `least` nodes. Returns whether the node was
    /// marked.
    pub fn may_remove(&self, id: u64, least: usize) -> bool {
        let mut nodes = self.0.nodes.lock();
        let left = nodes.values().filter(|node| !node.is_gone && !node.is_being_removed).count();
        match nodes.get_mut(&id) {
            Some(node) if !node.is_gone && !node.is_being_removed && left > least => {
                node.is_being_removed = true;
                true
            }
            _ => false,
        }
    }

    /// Reserves a slot for a new node, unless the cluster would then exceed `most` nodes. Returns true on success.
    pub fn may_join(&self, most: usize) -> bool {
        let coming = self.0.coming.fetch_add(1, Ordering::Relaxed) as usize;
        let has_capacity = self.nodes().len() + coming < most;
        if !has_capacity {
            self.joined();
        }
        has_capacity
    }

    pub fn is_anybody_coming(&self) -> bool {
        self.0.coming.load(Ordering::Relaxed) > 0
    }

    /// Releases the slot that `may_join` reserved.
    pub fn joined(&self) {
        self.0.coming.fetch_sub(1, Ordering::Relaxed);
    }

    /// Waits for a condition. Returns false on a timeout, or once the oracle has found a failure.
    pub async fn until(&self, long: Duration, holds: impl FnMut() -> bool) -> bool {
        self.poll_until(long, Duration::from_millis(25), holds).await
    }

    /// Like `until`, but polls every millisecond, for a condition that holds only briefly.
    pub async fn until_often(&self, long: Duration, holds: impl FnMut() -> bool) -> bool {
        self.poll_until(long, Duration::from_millis(1), holds).await
    }

    async fn poll_until(&self, long: Duration, every: Duration, mut holds: impl FnMut() -> bool) -> bool {
        let end = now() + long;
        while now() < end && self.0.oracle.wrong().is_none() {
            if holds() {
                return true;
            }
            sleep(every).await;
        }
        false
    }
}

fn owner(node: u64, life: u64) -> TaskOwner {
    TaskOwner { node, life, is_disk: false }
}

/// Watches a node. Notifies the oracle (the checker of invariants) whenever the node is the leader, and checks that
/// the node's State never moves backwards.
async fn watch(consensus: Consensus, oracle: Oracle, life: u64) {
    let mut leadership = consensus.leadership();
    // Also watch the metrics, so that the loop wakes for each log entry. `leadership` does not change that often.
    let mut metrics = consensus.raft().metrics();
    let (mut index, mut revision, mut clock) = (0, Revision(0), reeve_domain::Stamp(0));
    loop {
        let current = leadership.borrow_and_update().clone();
        if let Some(leader) = current.leader.filter(|leader| *leader == consensus.node_id()) {
            oracle.leads(current.term, leader, life);
        }
        let published = consensus.published();
        let state = &published.state;
        if published.applied_index < index || state.revision < revision || state.clock < clock {
            oracle.fail(format!("the State of node {} ran backwards", consensus.node_id()));
        }
        if state.clock.millis_since(reeve_domain::Stamp(runtime::true_ms())) > AHEAD_MAX_MS {
            oracle.fail(format!("log time followed a single wrong clock: {:?}", state.clock));
        }
        (index, revision, clock) = (published.applied_index, state.revision, state.clock);
        let is_over = tokio::select! {
            biased;
            changed = leadership.changed() => changed.is_err(),
            changed = metrics.changed() => changed.is_err(),
        };
        if is_over {
            return;
        }
    }
}

/// Notifies the oracle and the node's simulated archive whenever a node applies entries or installs a snapshot.
struct OracleSink {
    node: u64,
    oracle: Oracle,
    sim_archive: SimArchive,
}

impl AppliedSink for OracleSink {
    fn applied(&self, batch: &[Arc<Applied>]) {
        for applied in batch {
            self.sim_archive.applied(applied.revision);
            self.oracle.applied(self.node, applied);
        }
    }

    fn installed(&self, state: &State) {
        self.sim_archive.installed(state.revision);
        self.oracle.holds(self.node, state);
        tell(format!("node {} installs a snapshot of {:?}", self.node, state.revision));
    }

    fn make_durable(&self, _: Revision) -> Result<(), NotDurable> {
        Ok(())
    }
}

struct SimHandlers(SimArchive);

#[async_trait]
impl PeerHandlers for SimHandlers {
    fn admit(&self, _: &State, _: &ForwardedProposal) -> Result<(), Refusal> {
        Ok(())
    }

    async fn ask(&self, question: Bytes) -> Result<Bytes, String> {
        Ok(question)
    }

    async fn fetch_archive(&self, _: Bytes) -> Result<Vec<Bytes>, String> {
        Ok(Vec::new())
    }

    fn archive_is_whole(&self) -> bool {
        self.0.is_complete()
    }
}

struct MemoryDialer {
    net: Net,
    node: u64,
}

impl Dialer for MemoryDialer {
    fn channel(&self, _: u64, address: &str) -> Channel {
        // Nothing connects through this channel, because the node uses the in-memory channel from `line` instead.
        tonic::transport::Endpoint::from_shared(format!("http://{address}"))
            .expect("an address")
            .connect_lazy()
    }

    fn line(&self, node: u64) -> Option<MemoryChannel> {
        Some(MemoryChannel { net: self.net.clone(), from: self.node, to: node })
    }
}

/// Spawns a task that belongs to no node.
pub fn aside(work: impl Future<Output = ()> + Send + 'static) {
    spawn_as(WORLD, work);
}

pub fn drawn(range: std::ops::Range<u64>) -> u64 {
    here().map_or(range.start, |core| core.chance.lock().between(range))
}

pub fn chance(percent: u64) -> bool {
    here().is_some_and(|core| core.chance.lock().percent(percent))
}

pub fn pick<T: Clone>(from: &[T]) -> Option<T> {
    here().and_then(|core| core.chance.lock().pick(from))
}
