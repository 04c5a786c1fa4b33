//! Stores the Raft log and the vote with `raft-log`, which has its own writer thread.
//!
//! ```text
//! append ─► encode, encrypt, buffer ─► idle? flush : wait ─► fdatasync ─► notify waiters in order ─► next flush
//! ```
//! One flush is in flight at a time. Entries that arrive meanwhile go into the next flush.
//!
//! If a flush fails, all waiters get the error and the process ends. The flush is not retried, because a second fsync
//! can report success for data that was lost.

pub(crate) mod cache;
pub(crate) mod tail_check;
pub(crate) mod wal;
pub(crate) mod watermark;

use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, RaftLogReader};
use parking_lot::Mutex;
use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::{Config, RaftLog};
use reeve_storage::envelope::EnvelopeKey;

use self::cache::EntryCache;
use self::wal::{FlushCallback, FlushGuard, Wal, from_wal, to_wal, vote_from_wal, vote_to_wal};
use self::watermark::{DurableWatermark, LogEnd};
use super::types::{C, Entry, LogId, Vote};
use super::{Fatal, LatencyObserver, runtime};
use crate::mutant::Mutant;

/// The size limit of a log file. Until the first flush, `raft-log` keeps the whole newest file in memory.
const CHUNK_BYTES_MAX: usize = 16 << 20;
const READ_BUFFER_BYTES: usize = 4 << 20;
/// The limits of `raft-log`'s own cache, which holds encrypted entries.
/// A read reaches that cache only if the plaintext `EntryCache` does not have the entries.
const CACHE_BYTES_MAX: usize = 8 << 20;
const CACHE_ITEMS_MAX: usize = 4_096;
/// The limit on the total size of the entries in one message to a peer. A larger entry is sent on its own.
const READ_BYTES_MAX: usize = 4 << 20;

const WRITER_ENDED: &str = "the log writer has stopped";

/// The log of one node. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore {
    shared: Arc<Shared>,
    _closing: Arc<CloseOnDrop>,
}

/// Closes the log when the last `LogStore` is dropped.
///
/// Closing the log waits for the writer thread to exit, so the writer thread must never close the log itself. That
/// could happen if dropping `Shared` closed the log, because a callback on the writer thread may hold the last
/// reference to `Shared`.
struct CloseOnDrop(Arc<Shared>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        let log = self.0.inner.lock().log.take();
        drop(log);
    }
}

/// The state that `LogStore` shares with the flush callbacks.
pub(crate) struct Shared {
    inner: Mutex<Inner>,
    sealer: EnvelopeKey,
    fatal: Fatal,
    mark: DurableWatermark,
    /// Receives the duration of each flush.
    timer: OnceLock<LatencyObserver>,
}

struct Inner {
    /// None once the log is closed.
    log: Option<RaftLog<Wal>>,
    recent: EntryCache,
    pending: Vec<IOFlushed<C>>,
    /// When the current flush began.
    in_flight: Option<Instant>,
    /// Whether a flush has failed. After a failure, no further entry may be reported as durable.
    failed: bool,
}

impl LogStore {
    /// Opens the log in a directory.
    /// Fails if the log ends before its durable watermark, which is the last entry that was recorded as flushed.
    pub(crate) fn open(folder: &Path, sealer: EnvelopeKey, fatal: Fatal) -> io::Result<LogStore> {
        LogStore::open_in_chunks(folder, sealer, fatal, CHUNK_BYTES_MAX)
    }

    /// Like `open`, but each log file is limited to `chunk_bytes`.
    pub(crate) fn open_in_chunks(
        folder: &Path,
        sealer: EnvelopeKey,
        fatal: Fatal,
        chunk_bytes: usize,
    ) -> io::Result<LogStore> {
        let log = LogStore::open_as_it_is(folder, sealer, fatal, chunk_bytes, DurableWatermark::open)?;
        let vote = log.shared.inner.lock().log()?.log_state().vote().copied();
        log.shared.mark.check(log.last()?.as_ref(), vote.as_ref())?;
        Ok(log)
    }

    /// Opens a log for recovery, without checking its watermark.
    /// The log may lack acknowledged entries, so a node must never run on it.
    pub(crate) fn open_remains(folder: &Path, sealer: EnvelopeKey) -> io::Result<LogStore> {
        let fatal = Fatal::new(|_| {});
        LogStore::open_as_it_is(folder, sealer, fatal, CHUNK_BYTES_MAX, DurableWatermark::open_remains)
    }

    fn open_as_it_is(
        folder: &Path,
        sealer: EnvelopeKey,
        fatal: Fatal,
        chunk_bytes: usize,
        open_mark: fn(&Path) -> io::Result<DurableWatermark>,
    ) -> io::Result<LogStore> {
        std::fs::create_dir_all(folder)?;
        let mut config = Config::new(folder.join("wal").display());
        std::fs::create_dir_all(folder.join("wal"))?;
        config.wal.chunk_max_size = Some(chunk_bytes);
        config.wal.read_buffer_size = Some(READ_BUFFER_BYTES);
        // This module batches flushes itself, so the writer must not wait to collect a batch.
        // The writer's queue is effectively unbounded. A callback on the writer's thread queues the next flush, and
        // would block that thread if the queue were full.
        config.wal.flush_batch_wait = Some(Duration::ZERO);
        config.wal.flush_queue_max_bytes = Some(1 << 40);
        config.log_cache_capacity = Some(CACHE_BYTES_MAX);
        config.log_cache_max_items = Some(CACHE_ITEMS_MAX);
        tail_check::mend(&folder.join("wal"))?;
        let log = RaftLog::<Wal>::open(Arc::new(config))?;
        let mark = open_mark(folder)?;
        let inner = Mutex::new(Inner {
            log: Some(log),
            recent: EntryCache::default(),
            pending: Vec::new(),
            in_flight: None,
            failed: false,
        });
        let shared = Arc::new(Shared { inner, sealer, fatal, mark, timer: OnceLock::new() });
        Ok(LogStore { _closing: Arc::new(CloseOnDrop(shared.clone())), shared })
    }

    /// Sets the observer of flush durations. Only the first call has an effect.
    pub(crate) fn tell(&self, timer: LatencyObserver) {
        let _ = self.shared.timer.set(timer);
    }

    /// How long the current flush has been running.
    pub(crate) fn flushing_for(&self) -> Option<Duration> {
        let since = self.shared.inner.lock().in_flight;
        since.map(|since| since.elapsed())
    }

    /// The index of the last entry that is known to be flushed, or 0 if there is no such entry.
    pub(crate) fn flushed(&self) -> u64 {
        self.shared.mark.flushed()
    }

    /// Saves the durable watermark.
    pub(crate) fn save_mark(&self) -> io::Result<()> {
        self.shared.mark.save()
    }

    async fn flush_and_wait(
        &self,
        write: impl FnOnce(&mut RaftLog<Wal>) -> io::Result<()>,
    ) -> io::Result<()> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        {
            let mut inner = self.shared.inner.lock();
            let log = inner.log()?;
            self.shared.grown(write(log))?;
            self.shared.hand_over(log, FlushCallback::One(sender))?;
        }
        let flushed = match receiver.await {
            Ok(flushed) => flushed,
            Err(_) => Err(end_of_writer(self.shared.inner.lock().log()?)),
        };
        if let Err(error) = &flushed {
            self.shared.fatal.raise_for("the log cannot be flushed", error);
        }
        flushed
    }
}

impl LogStore {
    /// The index of the last purged entry.
    pub(crate) fn purged(&self) -> io::Result<Option<u64>> {
        let mut inner = self.shared.inner.lock();
        Ok(inner.log()?.log_state().purged().map(|id| id.1))
    }

    /// The id of the last entry, or of the last purged entry if the log is empty.
    pub(crate) fn last(&self) -> io::Result<Option<LogId>> {
        let mut inner = self.shared.inner.lock();
        let state = inner.log()?.log_state();
        Ok(state.last().max(state.purged()).map(|id| from_wal(*id)))
    }

    /// If a log that ends at `last` does not reach the durable watermark, returns the id of the entry at the watermark.
    pub(crate) fn lacking(&self, last: Option<&LogId>) -> Option<LogId> {
        self.shared.mark.lacking(last)
    }

    /// Whether the durable watermark's file is damaged.
    pub(crate) fn has_damaged_mark(&self) -> bool {
        self.shared.mark.is_damaged()
    }

    /// The index after the last entry.
    pub(crate) fn end(&self) -> io::Result<u64> {
        let mut inner = self.shared.inner.lock();
        Ok(inner.log()?.log_state().last().map_or(0, |id| id.1 + 1))
    }

    /// The index after the last entry that this node knew to be committed.
    pub(crate) fn committed_end(&self) -> io::Result<u64> {
        let mut inner = self.shared.inner.lock();
        Ok(inner.log()?.log_state().committed().map_or(0, |id| id.1 + 1))
    }

    /// The entries in `from..to`.
    pub(crate) fn read(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        self.shared.read(from, to, usize::MAX)
    }
}

impl Inner {
    fn log(&mut self) -> io::Result<&mut RaftLog<Wal>> {
        let closed = || io::Error::other("the log is closed");
        self.log.as_mut().ok_or_else(closed)
    }
}

impl Shared {
    /// Called on the writer's thread when a flush is over.
    pub(crate) fn flushed(
        self: Arc<Shared>,
        result: io::Result<()>,
        waiters: Vec<IOFlushed<C>>,
        end: LogEnd,
    ) {
        if let Err(error) = result {
            let behind = {
                let mut inner = self.inner.lock();
                inner.failed = true;
                std::mem::take(&mut inner.pending)
            };
            // Report the fatal error before notifying the waiters.
            // Otherwise a waiter could end the process first, with a less precise reason.
            self.fatal.raise_for("the log cannot be flushed", &error);
            for waiter in waiters.into_iter().chain(behind) {
                waiter.io_completed(Err(io::Error::new(error.kind(), error.to_string())));
            }
            return;
        }
        self.mark.reached(end);
        for waiter in waiters {
            waiter.io_completed(Ok(()));
        }
        let mut inner = self.inner.lock();
        inner.in_flight = None;
        if let Err(error) = Shared::flush_pending(&self, &mut inner) {
            self.fatal.raise_for("the log cannot be flushed", &error);
        }
    }

    fn flush_pending(self: &Arc<Shared>, inner: &mut Inner) -> io::Result<()> {
        if inner.failed {
            return Err(io::Error::other("an earlier flush of the log has failed"));
        }
        let Some(log) = inner.log.as_mut() else {
            // The log was closed meanwhile, and its waiters are gone.
            return Ok(());
        };
        if inner.in_flight.is_some() || inner.pending.is_empty() {
            return Ok(());
        }
        inner.in_flight = Some(Instant::now());
        let waiters = std::mem::take(&mut inner.pending);
        let end = self.mark.end(log.log_state().last().map(|id| from_wal(*id)));
        self.hand_over(log, FlushCallback::Group(FlushGuard::of(self.clone()), waiters, end))
    }

    /// Queues a flush for the writer thread. Ends the process if the writer has exited.
    fn hand_over(&self, log: &mut RaftLog<Wal>, then: FlushCallback) -> io::Result<()> {
        let taken = log.flush(true, Some(self.timed(then)));
        taken.map_err(|_| end_of_writer(log)).inspect_err(|error| self.fatal.raise_for(WRITER_ENDED, error))
    }

    /// Ends the process. Called when a flush was dropped without a result, which means that the writer thread has
    /// exited.
    pub(crate) fn lost_writer(self: Arc<Shared>) {
        let fatal = self.fatal.clone();
        // Use a new thread, because the current thread dropped the flush and may still hold the lock on `inner`.
        let say_why = move || {
            // If the log was closed, the writer's exit is expected.
            let why = self.inner.lock().log.as_ref().map(end_of_writer);
            if let Some(error) = why {
                self.fatal.raise_for(WRITER_ENDED, &error);
            }
        };
        if let Err(error) = std::thread::Builder::new().spawn(say_why) {
            fatal.raise_for(WRITER_ENDED, &error);
        }
    }

    /// Ends the process if a write failed.
    ///
    /// Any write may create a new log file, which fails if disk space or file descriptors have run out. A restart can
    /// fix such a failure, so the process must use the exit code that allows a restart. If openraft handled the error,
    /// the process would use the exit code for a permanent failure instead.
    fn grown<T>(&self, written: io::Result<T>) -> io::Result<T> {
        written.inspect_err(|error| self.fatal.raise_for("the log cannot grow", error))
    }

    fn timed(&self, then: FlushCallback) -> FlushCallback {
        match self.timer.get() {
            Some(timer) => FlushCallback::Timed(Instant::now(), timer.clone(), Box::new(then)),
            None => then,
        }
    }

    /// The entries in `from..to`.
    /// The result is limited to `bytes_max`, but includes the first entry even if that entry is larger.
    fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        if from >= to {
            return Ok(Vec::new());
        }
        let (mut sealed, mut bytes) = (Vec::new(), 0);
        let mut inner = self.inner.lock();
        if let Some(entries) = inner.recent.read(from, to, bytes_max) {
            return Ok(entries);
        }
        for next in inner.log()?.read(from, to) {
            let (id, payload) = next?;
            bytes += payload.len();
            if bytes > bytes_max && !sealed.is_empty() {
                break;
            }
            sealed.push((id, payload));
        }
        drop(inner);
        sealed.into_iter().map(|(id, payload)| self.unseal(from_wal(id), &payload)).collect()
    }

    fn seal(&self, entry: &Entry) -> io::Result<Vec<u8>> {
        let mut plain = Vec::with_capacity(cache::size(entry));
        rmp_serde::encode::write_named(&mut plain, &entry.payload).map_err(io::Error::other)?;
        self.sealer.seal(&aad(entry.log_id.index), &plain).map_err(io::Error::other)
    }

    fn unseal(&self, id: LogId, sealed: &[u8]) -> io::Result<Entry> {
        let corrupt = |why: String| {
            io::Error::new(io::ErrorKind::InvalidData, format!("log entry {} is damaged: {why}", id.index))
        };
        let plain = self.sealer.open(&aad(id.index), sealed).map_err(|e| corrupt(e.to_string()))?;
        let payload: EntryPayload<_, _> = rmp_serde::from_slice(&plain)
            .map_err(|e| corrupt(format!("{e} (or a later release wrote it)")))?;
        Ok(Entry { log_id: id, payload })
    }
}

/// The error with which the writer thread exited. If the writer is still running, blocks until the writer is idle.
fn end_of_writer(log: &RaftLog<Wal>) -> io::Error {
    let why = log.wait_worker_idle().err();
    why.unwrap_or_else(|| io::Error::other("no reason was given"))
}

/// Returns the entries if they begin at `from`, and an empty list otherwise.
///
/// A failed replication stream may still ask for entries that have been purged. The read then returns later entries,
/// which openraft would mistake for the requested entries. An empty result is safe, because openraft asks again.
pub(crate) fn without_gap(from: u64, entries: Vec<Entry>) -> Vec<Entry> {
    match entries.first() {
        Some(first) if first.log_id.index != from => Vec::new(),
        _ => entries,
    }
}

/// The additional authenticated data that binds an encrypted entry to its index.
pub(crate) fn aad(index: u64) -> Vec<u8> {
    format!("log/{index}").into_bytes()
}

impl RaftLogReader<C> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + std::fmt::Debug + openraft::OptionalSend,
    {
        let from = match range.start_bound() {
            Bound::Included(at) => *at,
            Bound::Excluded(at) => *at + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(at) => at.saturating_add(1),
            Bound::Excluded(at) => *at,
            Bound::Unbounded => u64::MAX,
        };
        self.shared.read(from, to, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        Ok(without_gap(from, self.shared.read(from, to, READ_BYTES_MAX)?))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.inner.lock().log()?.log_state().vote().map(|vote| vote_from_wal(*vote)))
    }
}

impl RaftLogStorage<C> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let mut inner = self.shared.inner.lock();
        let state = inner.log()?.log_state();
        let purged = state.purged().map(|id| from_wal(*id));
        let last = state.last().map(|id| from_wal(*id));
        Ok(LogState { last_log_id: last.max(purged), last_purged_log_id: purged })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = vote_to_wal(vote);
        self.flush_and_wait(|log| log.save_vote(vote).map(drop)).await?;
        self.shared.mark.voted(vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // Best effort: the record becomes durable with the next flush.
        if let Some(id) = committed {
            let mut inner = self.shared.inner.lock();
            self.shared.grown(inner.log()?.commit(to_wal(&id)))?;
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.shared.inner.lock().log()?.log_state().committed().map(|id| from_wal(*id)))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + openraft::OptionalSend,
        I::IntoIter: openraft::OptionalSend,
    {
        let (mut sealed, mut appended) = (Vec::new(), Vec::new());
        for entry in entries {
            sealed.push((to_wal(&entry.log_id), self.shared.seal(&entry)?));
            appended.push(entry);
        }
        let mut inner = self.shared.inner.lock();
        self.shared.grown(inner.log()?.append(sealed))?;
        inner.recent.append(appended);
        if Mutant::AnswerBeforeFlush.is_injected() {
            callback.io_completed(Ok(()));
            return inner.log()?.flush(true, None);
        }
        inner.pending.push(callback);
        self.shared.flush_pending(&mut inner)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.as_ref().map_or(0, |id| id.index + 1);
        let end = self.shared.inner.lock().log()?.log_state().last().map_or(0, |id| id.1 + 1);
        if from >= end {
            return Ok(());
        }
        let mark = &self.shared.mark;
        // Lower the watermark first, because a log that ends before its watermark counts as damaged.
        self.shared.inner.lock().recent.truncate(from);
        let cut = |log: &mut RaftLog<Wal>| mark.lower(last).and_then(|()| log.truncate(from).map(drop));
        self.flush_and_wait(cut).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let purged = {
            let mut inner = self.shared.inner.lock();
            self.shared.grown(inner.log()?.purge(to_wal(&upto)))?;
            inner.recent.purge(upto.index)
        };
        // Freeing thousands of entries takes a while, and would delay votes and appends on this thread.
        runtime::spawn_blocking(move || drop(purged));
        Ok(())
    }
}
