//! Stores the history that State does not retain: every audit record, finished operation and event.
//!
//! ```text
//! apply ─► write (a queue, its own thread) ─► store (file + sled, encrypted)   flush_durable before each snapshot
//! api ───► records, operation, events ◄──────────┘ ▲
//!                                       gaps ──────┴── backfill (from peers, in the background)
//! ```
//! All of it follows from the log, so the store never holds the only copy of an acknowledged change. A missing range is
//! recorded as a gap and fetched from a peer; a read across a gap fails. A `check` reads the whole archive after each
//! open and periodically, and finds gaps that were not recorded.
//!
//! Opening the store reads everything written since it was last opened, so a node does not wait for a large one.

pub mod backfill;
mod backlog;
mod block;
mod block_file;
mod check;
mod coverage;
mod error;
mod gaps;
mod index;
mod locate_damage;
mod open;
mod startup_buffer;
mod store;
mod watermark;
mod worker;

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use parking_lot::RwLock;
use reeve_domain::{Event, Operation, OperationId, Revision, State, audit::Record};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::info;

pub use check::CheckCursor;
pub use error::ArchiveError;
pub use reeve_codec::archive::Change;
pub use store::Cipher;

use store::Store;
use worker::{Job, JobSender, Worker};

use reeve_consensus::damage::{DamageList, chain};

/// Times that something was applied, and may wait to be written; a full queue slows applying down.
const QUEUE_MAX: usize = 8_192;
/// A store up to this size is open in less time than an election takes.
const SMALL_BYTES_MAX: u64 = 32 << 20;
/// Most records or changes in one answer.
pub const LIMIT_MAX: usize = 1_000;

/// What watchers were told of one revision.
pub type RevisionEvents = (Revision, Arc<[Event]>);

type StateSource = Box<dyn Fn() -> Arc<State> + Send + Sync>;

/// A cloneable handle.
#[derive(Clone)]
pub struct Archive {
    shared: Arc<Shared>,
    jobs: Arc<JobSender>,
}

struct Shared {
    dir: PathBuf,
    cipher: Arc<dyn Cipher>,
    /// Once it is open.
    store: OnceLock<ArcSwap<Store>>,
    opened: CancellationToken,
    /// How many changes were handed in, and how many of them the store knows of.
    queued: AtomicU64,
    written: AtomicU64,
    /// The last write failed: its changes wait for the next.
    is_behind: AtomicBool,
    /// A gap was filled, or is being, and the store has not been flushed since: no log would bring that again.
    owes_flush: AtomicBool,
    /// How often a State came whose gaps the store does not know yet.
    reaching: AtomicU64,
    /// The cluster version of the newest State that was reached.
    version: AtomicU32,
    /// The published State, whose heads say what must be here.
    heads: RwLock<Option<StateSource>>,
    missing: Notify,
    /// A hole was met that nobody knew of.
    doubted: Notify,
    damages: DamageList,
}

impl Shared {
    fn closed(dir: PathBuf, cipher: Arc<dyn Cipher>) -> Arc<Shared> {
        Arc::new(Shared {
            dir,
            cipher,
            store: OnceLock::new(),
            opened: CancellationToken::new(),
            queued: AtomicU64::new(0),
            written: AtomicU64::new(0),
            is_behind: AtomicBool::new(false),
            owes_flush: AtomicBool::new(false),
            reaching: AtomicU64::new(0),
            version: AtomicU32::new(0),
            heads: RwLock::new(None),
            missing: Notify::new(),
            doubted: Notify::new(),
            damages: DamageList::default(),
        })
    }

    fn open(&self) -> Result<(), ArchiveError> {
        let store = open::open_or_set_aside(&self.dir, &self.cipher, &self.damages)?;
        self.store.get_or_init(|| ArcSwap::from_pointee(store));
        Ok(())
    }

    fn state(&self) -> Option<Arc<State>> {
        self.heads.read().as_ref().map(|state| state())
    }

    /// The cluster's version, as far as it is known here.
    fn version(&self) -> u32 {
        let published = self.state().map_or(0, |state| state.cluster.version);
        published.max(self.version.load(Ordering::SeqCst))
    }

    /// Whether the last gap has closed, and what filled it is not on the disk yet.
    fn is_flush_due(&self) -> bool {
        self.owes_flush.load(Ordering::SeqCst) && self.store().is_ok_and(|store| store.gap().is_none())
    }

    fn store(&self) -> Result<Arc<Store>, ArchiveError> {
        self.store.get().map(ArcSwap::load_full).ok_or(ArchiveError::Opening)
    }
}

impl Archive {
    /// Opens the archive in a folder of its own. One that cannot be trusted is set aside and begun anew.
    pub fn open(dir: PathBuf, cipher: Arc<dyn Cipher>) -> Result<Archive, ArchiveError> {
        Archive::open_now(dir, cipher, drop)
    }

    fn open_now(
        dir: PathBuf,
        cipher: Arc<dyn Cipher>,
        failed: impl FnOnce(ArchiveError) + Send + 'static,
    ) -> Result<Archive, ArchiveError> {
        let shared = Shared::closed(dir, cipher);
        shared.open()?;
        shared.opened.cancel();
        Archive::start(shared, |worker| worker.run(failed))
    }

    /// The same, without waiting for one that is large: that is opened once `follow` was called. Until it is open changes
    /// wait in memory, and readers hear `Opening`; `failed` hears why it never will be, or later that its disk has failed.
    pub fn open_soon(
        dir: PathBuf,
        cipher: Arc<dyn Cipher>,
        failed: impl FnOnce(ArchiveError) + Send + 'static,
    ) -> Result<Archive, ArchiveError> {
        match store::bytes_in(&dir) <= SMALL_BYTES_MAX {
            true => Archive::open_now(dir, cipher, failed),
            false => Archive::open_behind(dir, cipher, failed),
        }
    }

    fn open_behind(
        dir: PathBuf,
        cipher: Arc<dyn Cipher>,
        failed: impl FnOnce(ArchiveError) + Send + 'static,
    ) -> Result<Archive, ArchiveError> {
        info!("the archive is large; opening it in the background");
        Archive::start(Shared::closed(dir, cipher), |worker| {
            match worker.open() {
                Ok(worker) => worker.run(failed),
                // Nobody needs it any more.
                Err(ArchiveError::Stopped) => {}
                Err(error) => failed(error),
            }
        })
    }

    fn start(
        shared: Arc<Shared>,
        work: impl FnOnce(Worker) + Send + 'static,
    ) -> Result<Archive, ArchiveError> {
        let (queue, inbox) = sync_channel(QUEUE_MAX);
        let thread = worker::spawn(shared.clone(), inbox, work)?;
        let jobs = Arc::new(JobSender::new(queue, thread));
        Ok(Archive { shared, jobs })
    }

    /// Whether the store is open, and has what came meanwhile.
    pub fn is_open(&self) -> bool {
        self.shared.opened.is_cancelled()
    }

    /// Returns when it is.
    pub async fn opened(&self) {
        self.shared.opened.cancelled().await;
    }

    /// Tells where the published State is; from now on what it names and this archive lacks counts as missing.
    pub fn follow(&self, state: impl Fn() -> Arc<State> + Send + Sync + 'static) -> Result<(), ArchiveError> {
        let now = state();
        *self.shared.heads.write() = Some(Box::new(state));
        self.reach(&now)
    }

    /// Takes what a change left behind. It is durable once `flush_durable` returns.
    pub fn write(&self, change: Change) -> Result<(), ArchiveError> {
        self.write_all(vec![change])
    }

    /// Takes what several changes left behind, in order.
    pub fn write_all(&self, changes: Vec<Change>) -> Result<(), ArchiveError> {
        self.shared.queued.fetch_add(changes.len() as u64, Ordering::SeqCst);
        self.jobs.write(changes)
    }

    /// A snapshot brought this State: what lies between is missing here, unless it never was.
    pub fn reach(&self, state: &State) -> Result<(), ArchiveError> {
        let leaps =
            state.leaps.iter().map(|revision_bump| (revision_bump.from.0, revision_bump.to.0)).collect();
        self.shared.version.fetch_max(state.cluster.version, Ordering::SeqCst);
        self.shared.queued.fetch_add(1, Ordering::SeqCst);
        self.shared.reaching.fetch_add(1, Ordering::SeqCst);
        self.jobs.ask(Job::Reach(state.revision, leaps))
    }

    /// Returns when everything taken so far is on the disk.
    pub fn flush_durable(&self) -> Result<(), ArchiveError> {
        let (done, wait) = sync_channel(1);
        self.jobs.ask(Job::Flush(done))?;
        wait.recv().map_err(|_| ArchiveError::Stopped)?
    }

    /// A shard's records from a sequence on. Fewer than `limit` means that there are no more.
    pub fn records(&self, shard: &str, from: u64, limit: usize) -> Result<Vec<Record>, ArchiveError> {
        let head = self.shared.state().map(|s| s.heads.get(shard).map_or(0, |head| head.sequence));
        self.settle()?;
        let from = from.max(1);
        let limit = limit.min(LIMIT_MAX);
        let found = self.read(|store| store.records(shard, from, limit))?;
        let next = from + found.len() as u64;
        if let Some(head) = head
            && found.len() < limit
            && next <= head
        {
            self.met_a_hole();
            return Err(ArchiveError::Incomplete { what: format!("shard {shard}"), from: next, to: head });
        }
        Ok(found)
    }

    /// An ended operation that has left State.
    pub fn operation(&self, id: &OperationId) -> Result<Option<Operation>, ArchiveError> {
        self.settle()?;
        // Before the look, too: the gap that it was in may close right behind it.
        let (is_behind, was_whole) = (self.is_behind(), self.whole());
        match self.read(|store| store.operation(id))? {
            Some(operation) => Ok(Some(operation)),
            None if is_behind => Err(ArchiveError::Behind),
            None if self.shared.store()?.is_checked() => was_whole.and(self.whole()).map(|()| None),
            None => Err(ArchiveError::Unchecked),
        }
    }

    /// The events of the revisions after one, in order. Fewer than `limit` means that there are no more.
    pub fn events(&self, after: Revision, limit: usize) -> Result<Vec<RevisionEvents>, ArchiveError> {
        let changes = self.changes(after.next(), limit)?;
        Ok(changes.into_iter().map(|change| (change.revision, change.events)).collect())
    }

    /// All that was left behind from a revision on: what a peer needs to fill its gaps.
    pub fn changes(&self, from: Revision, limit: usize) -> Result<Vec<Change>, ArchiveError> {
        let from = from.max(Revision(1));
        let limit = limit.min(LIMIT_MAX);
        // Who reads what is long written lets the writer go on gathering.
        if self.is_open() && self.shared.store()?.holds(from.0, limit as u64) {
            let found = self.read(|store| store.changes(from, limit))?;
            if found.len() == limit {
                return Ok(found);
            }
        }
        let head = self.shared.state().map(|s| s.revision);
        self.settle()?;
        let found = self.read(|store| store.changes(from, limit))?;
        let next = found.last().map_or(from, |change| change.revision.next());
        let next = Revision(self.shared.store()?.real(next.0));
        if let Some(head) = head
            && found.len() < limit
            && next <= head
        {
            self.met_a_hole();
            return Err(ArchiveError::Incomplete { what: "revisions".to_owned(), from: next.0, to: head.0 });
        }
        Ok(found)
    }

    /// The first revisions that are missing, if any are.
    pub fn gap(&self) -> Result<Option<(Revision, Revision)>, ArchiveError> {
        self.settle()?;
        Ok(self.shared.store()?.gap())
    }

    /// What to fetch next. Nothing while it could not be kept: it would pile up in memory.
    pub fn wanted(&self) -> Result<Option<(Revision, Revision)>, ArchiveError> {
        Ok(self.gap()?.filter(|_| !self.is_behind()))
    }

    /// Whether nothing is missing, and what was fetched is on the disk: only then does this node count as caught up.
    pub fn is_whole(&self) -> bool {
        self.settle().is_ok() && self.seems_whole()
    }

    /// The same as far as it is known, without waiting for what is being written. Who gave what was fetched may be let go on
    /// this word.
    pub fn seems_whole(&self) -> bool {
        self.shared.reaching.load(Ordering::SeqCst) == 0
            && self.shared.store().is_ok_and(|store| store.gap().is_none())
            // Last: it is set before a gap closes.
            && !self.shared.owes_flush.load(Ordering::SeqCst)
    }

    /// Whether changes wait because the last write failed. Whatever else is handed in waits with them, in memory.
    pub fn is_behind(&self) -> bool {
        self.shared.is_behind.load(Ordering::SeqCst)
    }

    /// Returns when something was found to be missing since the last time.
    pub async fn missing(&self) {
        self.shared.missing.notified().await;
    }

    /// Reads on where a check stands; what it finds to be gone is missing from then on, and fetched.
    pub fn check(&self, reading: CheckCursor) -> Result<CheckCursor, ArchiveError> {
        let (done, wait) = sync_channel(1);
        self.jobs.ask(Job::Check(reading, done))?;
        wait.recv().map_err(|_| ArchiveError::Stopped)?
    }

    /// Returns when somebody met damage since the last time: a check will say where all of it is.
    pub async fn doubted(&self) {
        self.shared.doubted.notified().await;
    }

    /// What was found damaged.
    pub fn damages(&self) -> &DamageList {
        &self.shared.damages
    }

    fn met_a_hole(&self) {
        match self.shared.store().ok().and_then(|store| store.gap()) {
            Some(_) => self.shared.missing.notify_one(),
            None => self.shared.doubted.notify_one(),
        }
    }

    fn whole(&self) -> Result<(), ArchiveError> {
        let Some((from, to)) = self.gap()? else {
            return Ok(());
        };
        self.shared.missing.notify_one();
        Err(ArchiveError::Incomplete { what: "revisions".to_owned(), from: from.0, to: to.0 })
    }

    /// Waits until everything that was handed in before is in the store, but not for that to be opened.
    fn settle(&self) -> Result<(), ArchiveError> {
        if !self.is_open() {
            return Err(ArchiveError::Opening);
        }
        let shared = &self.shared;
        let is_written = shared.written.load(Ordering::SeqCst) >= shared.queued.load(Ordering::SeqCst);
        if is_written && !shared.is_flush_due() {
            return Ok(());
        }
        let (done, wait) = sync_channel(1);
        self.jobs.ask(Job::Settle(done))?;
        wait.recv().map_err(|_| ArchiveError::Stopped)
    }

    /// Reads with an eye on the store: one that breaks is replaced, and damage is looked into.
    fn read<T>(&self, query: impl FnOnce(&Store) -> Result<T, ArchiveError>) -> Result<T, ArchiveError> {
        let store = self.shared.store()?;
        let result = open::guarded(|| query(&store));
        match &result {
            Err(error) if error.is_broken_store() => {
                let broken = Job::Replace(store, chain(error));
                self.jobs.ask(broken)?;
            }
            Err(ArchiveError::Damaged { .. }) => self.shared.doubted.notify_one(),
            _ => {}
        }
        result
    }
}
