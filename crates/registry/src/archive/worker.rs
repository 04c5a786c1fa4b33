//! The only thread that writes to the archive's `Store` (its database on disk). The thread writes changes in the order
//! of the Raft log.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use reeve_domain::Revision;
use reeve_storage::files;
use tracing::{error, info};

use super::check::CheckCursor;
use super::locate_damage::{damage_location, damaged_file};
use super::open::{guarded, open, set_aside};
use super::startup_buffer::StartupBuffer;
use super::store::Store;
use super::{ArchiveError, Change, Shared};
use reeve_consensus::damage::{DataDirPart, chain};
use reeve_consensus::mutant::Mutant;

/// The maximum number of changes to collect for one write.
const BATCH_MAX: usize = 512;
/// How long the thread waits for more changes, so that a batch fills complete blocks. The wait ends early if a reader
/// needs the pending changes. Queuing another write does not wake the thread, which keeps queuing cheap for the state
/// machine.
pub(super) const LINGER: Duration = Duration::from_millis(50);
/// The pause between attempts to flush changes that were fetched from a peer. Without the pause, every read and write
/// would retry a failed flush and log an error.
pub(super) const AGAIN: Duration = Duration::from_secs(1);

pub(super) enum Job {
    Write(Vec<Change>),
    /// Extends the store up to the given revision, and records any missing revisions as gaps. The second field lists
    /// the ranges of revisions that a restore skipped. Those ranges are not gaps.
    Reach(Revision, Vec<(u64, u64)>),
    Flush(SyncSender<Result<(), ArchiveError>>),
    Settle(SyncSender<()>),
    /// Checks the next few blocks.
    Check(CheckCursor, SyncSender<Result<CheckCursor, ArchiveError>>),
    /// Replaces a store that panicked or reported corruption.
    Replace(Arc<Store>, String),
}

/// Sends jobs to the writer thread.
pub(super) struct JobSender {
    queue: SyncSender<Job>,
    // `unparker` must be declared after `queue`, so that `queue` is dropped first. Dropping `unparker` then wakes the
    // thread, which sees the closed queue and exits.
    unparker: Unparker,
}

struct Unparker(Thread);

impl Drop for Unparker {
    fn drop(&mut self) {
        self.0.unpark();
    }
}

impl JobSender {
    pub(super) fn new(queue: SyncSender<Job>, thread: Thread) -> JobSender {
        JobSender { queue, unparker: Unparker(thread) }
    }

    /// Queues changes. If the thread is waiting for its batch to fill, this call does not wake it.
    pub(super) fn write(&self, changes: Vec<Change>) -> Result<(), ArchiveError> {
        let handed = self.queue.send(Job::Write(changes));
        handed.map_err(|_| ArchiveError::Stopped)
    }

    /// Queues a job and wakes the thread at once.
    pub(super) fn ask(&self, job: Job) -> Result<(), ArchiveError> {
        self.queue.send(job).map_err(|_| ArchiveError::Stopped)?;
        self.unparker.0.unpark();
        Ok(())
    }
}

pub(super) fn spawn(
    shared: Arc<Shared>,
    inbox: Receiver<Job>,
    work: impl FnOnce(Worker) + Send + 'static,
) -> Result<Thread, ArchiveError> {
    let worker = Worker {
        shared,
        inbox,
        batch: Vec::new(),
        flush_failed: None,
        is_whole_before_flush: Mutant::CompleteBeforeFlush.is_injected(),
    };
    let thread = thread::Builder::new().name("archive".to_owned());
    let running = thread.spawn(move || work(worker)).map_err(ArchiveError::disk("starting a thread"))?;
    Ok(running.thread().clone())
}

pub(super) struct Worker {
    shared: Arc<Shared>,
    inbox: Receiver<Job>,
    /// Changes received but not stored yet. If the write fails, they are retried with the next job.
    batch: Vec<Change>,
    /// When a flush of fetched changes last failed.
    flush_failed: Option<Instant>,
    is_whole_before_flush: bool,
}

impl Worker {
    /// Opens the store, then runs the jobs that arrived meanwhile. Until the store is open, jobs are moved from the
    /// queue to a buffer. Otherwise the queue would fill up and block the state machine, which must keep applying Raft
    /// entries.
    pub(super) fn open(mut self) -> Result<Worker, ArchiveError> {
        let (mut early, shared) = (StartupBuffer::default(), &self.shared);
        // Let the State load first. Clients are waiting for the State, and opening the store would compete with it for
        // disk and CPU.
        while shared.heads.read().is_none() && !early.keeps_waiting() {
            early.take(&self.inbox)?;
        }
        thread::scope(|side| {
            let opening = side.spawn(|| shared.open());
            while !opening.is_finished() {
                early.take(&self.inbox)?;
            }
            opening.join().unwrap_or_else(|panic| resume_unwind(panic))
        })?;
        let StartupBuffer { jobs, changes } = early;
        for job in jobs {
            if !self.take(job) {
                self.write().unwrap_or_else(log_failure);
            }
        }
        self.write().unwrap_or_else(log_failure);
        self.shared.opened.cancel();
        info!(changes, "the archive is open and has caught up");
        Ok(self)
    }

    /// Runs until the last handle is dropped. Calls `failed` as soon as the disk fails.
    pub(super) fn run(mut self, failed: impl FnOnce(ArchiveError)) {
        let mut failed = Some(failed);
        while let Ok(first) = self.inbox.recv() {
            let until = Instant::now() + LINGER;
            let mut next = Some(first);
            while next.is_some_and(|job| self.take(job)) {
                next = linger(&self.inbox, until);
            }
            self.write().unwrap_or_else(log_failure);
            if let Some(failure) = self.failure()
                && let Some(failed) = failed.take()
            {
                failed(failure);
            }
        }
        self.on_store(|store| store.write_down(|_| true)).unwrap_or_else(log_failure);
    }

    /// The store's disk failure, if any. A full disk does not count as a failure here. With a full disk, reads still
    /// work, and the next flush reports the error.
    fn failure(&self) -> Option<ArchiveError> {
        let failure = self.shared.store().ok()?.check_sound().err();
        failure.filter(|failure| !matches!(failure, ArchiveError::Failed(cause) if files::is_full(cause)))
    }

    /// Adds a write job to the batch. For any other job, writes the batch and then runs the job. Returns whether to
    /// keep batching.
    fn take(&mut self, job: Job) -> bool {
        match job {
            Job::Write(changes) => {
                self.batch.extend(changes);
                self.batch.len() < BATCH_MAX
            }
            other => {
                let written = self.write();
                self.work(other, written);
                false
            }
        }
    }

    fn write(&mut self) -> Result<(), ArchiveError> {
        self.write_batch()?;
        self.flush_fetched();
        Ok(())
    }

    /// Flushes the changes that were fetched from peers, once all gaps are filled. If the flush fails, the thread
    /// waits at least `AGAIN`, and then retries when the next job arrives.
    fn flush_fetched(&mut self) {
        if !self.shared.is_flush_due() || self.flush_failed.is_some_and(|at| at.elapsed() < AGAIN) {
            return;
        }
        match self.on_store(Store::flush) {
            Ok(()) => self.shared.owes_flush.store(false, Ordering::SeqCst),
            Err(failure) => {
                self.flush_failed = Some(Instant::now());
                error!(%failure, "cannot flush fetched changes to disk; the archive is still incomplete");
            }
        }
    }

    fn write_batch(&mut self) -> Result<(), ArchiveError> {
        if self.batch.is_empty() {
            return Ok(());
        }
        if self.shared.store()?.gap().is_some() && !self.is_whole_before_flush {
            self.shared.owes_flush.store(true, Ordering::SeqCst);
        }
        let version = self.shared.version();
        let written = self.on_store(|store| store.write(&self.batch, version, Instant::now()));
        self.shared.is_behind.store(written.is_err(), Ordering::SeqCst);
        written?;
        self.shared.written.fetch_add(self.batch.len() as u64, Ordering::SeqCst);
        self.batch.clear();
        Ok(())
    }

    fn work(&mut self, job: Job, written: Result<(), ArchiveError>) {
        match job {
            // `take` normally handles writes itself.
            Job::Write(changes) => self.batch.extend(changes),
            Job::Flush(done) => {
                let flushed = written.and_then(|()| self.on_store(Store::flush));
                // The caller may have stopped waiting.
                done.send(flushed).ok();
            }
            Job::Settle(done) => {
                written.unwrap_or_else(log_failure);
                done.send(()).ok();
            }
            Job::Reach(revision, revision_bumps) => {
                written.unwrap_or_else(log_failure);
                // Record the gaps even if the write failed. Otherwise the archive would report that it is complete.
                self.on_store(|store| store.reach(revision.0, &revision_bumps)).unwrap_or_else(log_failure);
                // Decrement `reaching` before incrementing `written`. A reader waits until `written` reaches
                // `queued`, and then expects `reaching` to be up to date.
                self.shared.reaching.fetch_sub(1, Ordering::SeqCst);
                self.shared.written.fetch_add(1, Ordering::SeqCst);
            }
            Job::Check(reading, done) => {
                let read = written.and_then(|()| self.check(reading));
                // The caller may have stopped waiting.
                done.send(read).ok();
            }
            Job::Replace(broken, cause) => self.replace(&broken, &cause).unwrap_or_else(log_failure),
        }
        let can_keep = !self.shared.is_behind.load(Ordering::SeqCst);
        if can_keep && self.shared.store().is_ok_and(|store| store.gap().is_some()) {
            self.shared.missing.notify_one();
        }
    }

    /// Runs one step of a check, and records the lost revisions as gaps before it returns.
    fn check(&self, reading: CheckCursor) -> Result<CheckCursor, ArchiveError> {
        let found = self.on_store(|store| store.check(reading.clone()))?;
        for (offset, what) in found.damages {
            let location = damage_location(&self.shared.dir, offset);
            self.shared.damages.found(DataDirPart::Archive, format!("{location}: {what}"));
        }
        self.on_store(|store| store.miss(&found.missing))?;
        if found.reading.is_done {
            self.shared.store()?.set_checked();
        }
        Ok(found.reading)
    }

    /// Runs `work` on the store. If the store breaks, replaces it and runs `work` again on the new one.
    fn on_store<T>(&self, work: impl Fn(&Store) -> Result<T, ArchiveError>) -> Result<T, ArchiveError> {
        let store = self.shared.store()?;
        match guarded(|| work(&store)) {
            Err(error) if error.is_broken_store() => {
                self.replace(&store, &chain(&error))?;
                let store = self.shared.store()?;
                guarded(|| work(&store))
            }
            done => done,
        }
    }

    /// Moves the broken store aside, and creates an empty store in which all revisions so far are marked as missing.
    /// Several readers may report the same damage, so this does nothing if `broken` was already replaced.
    fn replace(&self, broken: &Arc<Store>, cause: &str) -> Result<(), ArchiveError> {
        let before = self.shared.store()?;
        if !Arc::ptr_eq(&before, broken) {
            return Ok(());
        }
        // Do not replace a store whose disk has failed. A disk failure must stop the node, which replays the lost
        // writes from the Raft log when it restarts. Replacing the store would hide the failure, and would discard
        // the changes that had already reached the disk.
        broken.check_sound()?;
        let location = damaged_file(&self.shared.dir);
        self.shared
            .damages
            .found(DataDirPart::Archive, format!("{location}: {cause}; it is set aside and fetched again"));
        set_aside(&self.shared.dir)?;
        let store = open(&self.shared.dir, &self.shared.cipher)?;
        // Continue even if the gaps cannot be written to disk. The new store still has them in memory, and the broken
        // store must not stay in use.
        store.reach(before.last(), &before.revision_bumps()).unwrap_or_else(log_failure);
        self.shared.store.get().ok_or(ArchiveError::Opening)?.store(Arc::new(store));
        Ok(())
    }
}

/// Returns the next job, or `None` if none has arrived by `until`. `JobSender::ask` ends the wait early.
fn linger(inbox: &Receiver<Job>, until: Instant) -> Option<Job> {
    loop {
        match inbox.try_recv() {
            Ok(job) => return Some(job),
            Err(TryRecvError::Disconnected) => return None,
            Err(TryRecvError::Empty) => {}
        }
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return None;
        }
        thread::park_timeout(left);
    }
}

fn log_failure(failure: ArchiveError) {
    error!(%failure, "cannot write a change to the archive");
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    /// Starts a thread that waits up to a minute for a job. Then calls `tell`, and returns the job that the thread
    /// received.
    fn received_job(tell: impl FnOnce(JobSender)) -> Option<Job> {
        let (queue, inbox) = sync_channel(1);
        let (begins, begun) = sync_channel(0);
        let thread = thread::spawn(move || {
            begins.send(()).unwrap();
            linger(&inbox, Instant::now() + Duration::from_secs(60))
        });
        begun.recv().unwrap();
        tell(JobSender::new(queue, thread.thread().clone()));
        thread.join().unwrap()
    }

    #[test]
    fn an_urgent_job_or_a_dropped_sender_wakes_the_thread() {
        let (began, minute) = (Instant::now(), Duration::from_secs(60));
        let job = received_job(|jobs| jobs.ask(Job::Settle(sync_channel(1).0)).unwrap());
        assert!(matches!(job, Some(Job::Settle(_))));
        assert!(received_job(drop).is_none());
        assert!(began.elapsed() < minute, "the thread woke only at its timeout");
    }
}
