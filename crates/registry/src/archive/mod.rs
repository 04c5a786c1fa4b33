//! The archive stores the history that the replicated `State` does not retain: every audit record, finished operation
//! and event.
//!
//! ```text
//! apply ─► write (a queue, its own thread) ─► store (file + sled, encrypted)   flush_durable before each snapshot
//! api ───► records, operation, events ◄──────────┘ ▲
//!                                       gaps ──────┴── backfill (from peers, in the background)
//! ```
//! "The store" is the archive's storage on this node: a sled database and a file of blocks. Everything in the store is
//! derived from the Raft log, so the store never holds the only copy of an acknowledged change.
//!
//! A missing range of revisions is recorded as a gap and fetched from a peer. A read across a gap fails. To find gaps
//! that were not recorded, `check` reads the whole archive. The check runs after the archive is opened, and then
//! periodically.
//!
//! Opening the store reads everything that was written since the store was last opened. That can be slow, so a large
//! store is opened in the background.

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

/// How many batches of applied changes may wait to be written. A full queue blocks the state machine.
const QUEUE_MAX: usize = 8_192;
/// A store up to this size opens faster than a Raft election, so there is no need to open it in the background.
const SMALL_BYTES_MAX: u64 = 32 << 20;
/// The maximum number of records or changes in one response.
pub const LIMIT_MAX: usize = 1_000;

/// A revision, and the events that watchers received for it.
pub type RevisionEvents = (Revision, Arc<[Event]>);

type StateSource = Box<dyn Fn() -> Arc<State> + Send + Sync>;

/// A cloneable handle to this node's archive.
#[derive(Clone)]
pub struct Archive {
    shared: Arc<Shared>,
    jobs: Arc<JobSender>,
}

struct Shared {
    dir: PathBuf,
    cipher: Arc<dyn Cipher>,
    /// Set when the store has been opened.
    store: OnceLock<ArcSwap<Store>>,
    opened: CancellationToken,
    /// Cancelled when the writing thread ends, also by a panic.
    stopped: CancellationToken,
    /// The number of changes submitted. `written` is the number of changes that have reached the store.
    queued: AtomicU64,
    written: AtomicU64,
    /// Set if the last write failed. The unwritten changes are retried with the next write.
    is_behind: AtomicBool,
    /// Set while the store has unflushed changes that were fetched from a peer. These changes are not in this node's
    /// Raft log, so a crash would lose them.
    owes_flush: AtomicBool,
    /// The number of calls to `reach` whose gaps the store has not recorded yet.
    reaching: AtomicU64,
    /// The highest cluster version passed to `reach`.
    version: AtomicU32,
    /// A function that returns the node's current `State`. The `State` has the last sequence number of each audit
    /// shard, and the archive must hold every record up to that number.
    heads: RwLock<Option<StateSource>>,
    missing: Notify,
    /// Notified when a read finds damage, or a gap that was not recorded.
    damage_found: Notify,
    damages: DamageList,
}

impl Shared {
    fn closed(dir: PathBuf, cipher: Arc<dyn Cipher>) -> Arc<Shared> {
        Arc::new(Shared {
            dir,
            cipher,
            store: OnceLock::new(),
            opened: CancellationToken::new(),
            stopped: CancellationToken::new(),
            queued: AtomicU64::new(0),
            written: AtomicU64::new(0),
            is_behind: AtomicBool::new(false),
            owes_flush: AtomicBool::new(false),
            reaching: AtomicU64::new(0),
            version: AtomicU32::new(0),
            heads: RwLock::new(None),
            missing: Notify::new(),
            damage_found: Notify::new(),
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

    /// The highest cluster version that this archive has seen.
    fn version(&self) -> u32 {
        let published = self.state().map_or(0, |state| state.cluster.version);
        published.max(self.version.load(Ordering::SeqCst))
    }

    /// Whether all gaps are filled, but the fetched changes are not flushed yet.
    fn is_flush_due(&self) -> bool {
        self.owes_flush.load(Ordering::SeqCst) && self.store().is_ok_and(|store| store.gap().is_none())
    }

    fn store(&self) -> Result<Arc<Store>, ArchiveError> {
        self.store.get().map(ArcSwap::load_full).ok_or(ArchiveError::Opening)
    }
}

impl Archive {
    /// Opens the archive in `dir`. An archive that cannot be trusted is set aside and replaced with an empty one.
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

    /// Like `open`, but opens a large archive in the background, once `follow` has been called.
    ///
    /// Until the archive is open, changes wait in memory and reads fail with `Opening`. `failed` is called if opening
    /// in the background fails, or if the disk fails later.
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
                // Every handle has been dropped.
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
        let stopped = shared.stopped.clone().drop_guard();
        let thread = worker::spawn(shared.clone(), inbox, move |worker| {
            let _stopped = stopped;
            work(worker);
        })?;
        let jobs = Arc::new(JobSender::new(queue, thread));
        Ok(Archive { shared, jobs })
    }

    /// Whether the store is open, and has processed the writes that were buffered while it opened.
    pub fn is_open(&self) -> bool {
        self.shared.opened.is_cancelled()
    }

    /// Waits until `is_open` is true.
    pub async fn opened(&self) {
        self.shared.opened.cancelled().await;
    }

    /// Waits until the thread that writes the archive has ended. While a handle exists, only a failure ends it.
    pub async fn stopped(&self) {
        self.shared.stopped.cancelled().await;
    }

    /// Sets the function that returns the published State. After this call, the archive must hold every revision up to
    /// that State's revision. Any missing revision counts as a gap.
    pub fn follow(&self, state: impl Fn() -> Arc<State> + Send + Sync + 'static) -> Result<(), ArchiveError> {
        let now = state();
        *self.shared.heads.write() = Some(Box::new(state));
        self.reach(&now)
    }

    /// Queues a change for writing. It is durable once `flush_durable` returns.
    pub fn write(&self, change: Change) -> Result<(), ArchiveError> {
        self.write_all(vec![change])
    }

    /// Queues several changes for writing, in order.
    pub fn write_all(&self, changes: Vec<Change>) -> Result<(), ArchiveError> {
        self.shared.queued.fetch_add(changes.len() as u64, Ordering::SeqCst);
        self.jobs.write(changes)
    }

    /// Extends the archive up to the revision of `state`, which comes from a snapshot. Revisions that the archive
    /// lacks become gaps, unless a restore skipped them.
    pub fn reach(&self, state: &State) -> Result<(), ArchiveError> {
        let revision_bumps = state
            .revision_bumps
            .iter()
            .map(|revision_bump| (revision_bump.from.0, revision_bump.to.0))
            .collect();
        self.shared.version.fetch_max(state.cluster.version, Ordering::SeqCst);
        self.shared.queued.fetch_add(1, Ordering::SeqCst);
        self.shared.reaching.fetch_add(1, Ordering::SeqCst);
        self.jobs.ask(Job::Reach(state.revision, revision_bumps))
    }

    /// Waits until everything queued so far is on disk.
    pub fn flush_durable(&self) -> Result<(), ArchiveError> {
        let (done, wait) = sync_channel(1);
        self.jobs.ask(Job::Flush(done))?;
        wait.recv().map_err(|_| ArchiveError::Stopped)?
    }

    /// Returns up to `limit` audit records of a shard, starting at sequence `from`. A shorter result means that there
    /// are no more records.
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

    /// Looks up a finished operation that is no longer in the State.
    pub fn operation(&self, id: &OperationId) -> Result<Option<Operation>, ArchiveError> {
        self.settle()?;
        // Check for gaps both before and after the lookup. Suppose that the operation is in a gap, and the gap is
        // filled right after the lookup. Without the first check, this function would see neither the operation nor a
        // gap, and would report that the operation does not exist.
        let (is_behind, was_whole) = (self.is_behind(), self.whole());
        match self.read(|store| store.operation(id))? {
            Some(operation) => Ok(Some(operation)),
            None if is_behind => Err(ArchiveError::Behind),
            None if self.shared.store()?.is_checked() => was_whole.and(self.whole()).map(|()| None),
            None => Err(ArchiveError::Unchecked),
        }
    }

    /// Returns the events of up to `limit` revisions, in order, starting after revision `after`. A shorter result
    /// means that there are no more revisions.
    pub fn events(&self, after: Revision, limit: usize) -> Result<Vec<RevisionEvents>, ArchiveError> {
        let changes = self.changes(after.next(), limit)?;
        Ok(changes.into_iter().map(|change| (change.revision, change.events)).collect())
    }

    /// The changes starting at revision `from`. Peers use this to fill their gaps.
    pub fn changes(&self, from: Revision, limit: usize) -> Result<Vec<Change>, ArchiveError> {
        let from = from.max(Revision(1));
        let limit = limit.min(LIMIT_MAX);
        // If the range is already stored, skip `settle`. Calling `settle` would force the writer thread to end its
        // current batch early.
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

    /// The first range of missing revisions, if any.
    pub fn gap(&self) -> Result<Option<(Revision, Revision)>, ArchiveError> {
        self.settle()?;
        Ok(self.shared.store()?.gap())
    }

    /// The next range to fetch. Returns `None` while writes fail, because fetched changes would pile up in memory.
    pub fn wanted(&self) -> Result<Option<(Revision, Revision)>, ArchiveError> {
        Ok(self.gap()?.filter(|_| !self.is_behind()))
    }

    /// Whether nothing is missing and all fetched changes are on disk. Only then does this node count as caught up.
    pub fn is_complete(&self) -> bool {
        self.settle().is_ok() && self.seems_complete()
    }

    /// Like `is_complete`, but does not wait for pending writes.
    ///
    /// This function must not return true until all changes fetched from peers are on disk. Once it returns true, the
    /// peer that supplied the changes may be removed from the cluster.
    pub fn seems_complete(&self) -> bool {
        self.shared.reaching.load(Ordering::SeqCst) == 0
            && self.shared.store().is_ok_and(|store| store.gap().is_none())
            // Read this flag last, because the writer sets it before it fills a gap.
            && !self.shared.owes_flush.load(Ordering::SeqCst)
    }

    /// Whether the last write failed. If so, the unwritten changes and all later changes wait in memory.
    pub fn is_behind(&self) -> bool {
        self.shared.is_behind.load(Ordering::SeqCst)
    }

    /// Waits until a gap is noticed. Returns at once if a gap was noticed since the last call.
    pub async fn missing(&self) {
        self.shared.missing.notified().await;
    }

    /// Runs the next step of a check. Any lost revisions that the step finds become gaps, and are fetched from a peer.
    pub fn check(&self, reading: CheckCursor) -> Result<CheckCursor, ArchiveError> {
        let (done, wait) = sync_channel(1);
        self.jobs.ask(Job::Check(reading, done))?;
        wait.recv().map_err(|_| ArchiveError::Stopped)?
    }

    /// Waits until a read finds damage. Returns at once if a read has found damage since the last call. The caller
    /// should then run `check` to locate all the damage.
    pub async fn damage_found(&self) {
        self.shared.damage_found.notified().await;
    }

    /// The damage found so far.
    pub fn damages(&self) -> &DamageList {
        &self.shared.damages
    }

    fn met_a_hole(&self) {
        match self.shared.store().ok().and_then(|store| store.gap()) {
            Some(_) => self.shared.missing.notify_one(),
            None => self.shared.damage_found.notify_one(),
        }
    }

    fn whole(&self) -> Result<(), ArchiveError> {
        let Some((from, to)) = self.gap()? else {
            return Ok(());
        };
        self.shared.missing.notify_one();
        Err(ArchiveError::Incomplete { what: "revisions".to_owned(), from: from.0, to: to.0 })
    }

    /// Waits until everything queued so far is in the store. Fails with `Opening` if the store is not open yet.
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

    /// Runs a query. If the store turns out to be broken, asks the writer thread to replace the store. If the query
    /// finds a damaged value, requests a check.
    fn read<T>(&self, query: impl FnOnce(&Store) -> Result<T, ArchiveError>) -> Result<T, ArchiveError> {
        let store = self.shared.store()?;
        let result = open::guarded(|| query(&store));
        match &result {
            Err(error) if error.is_broken_store() => {
                let broken = Job::Replace(store, chain(error));
                self.jobs.ask(broken)?;
            }
            Err(ArchiveError::Damaged { .. }) => self.shared.damage_found.notify_one(),
            _ => {}
        }
        result
    }
}
