//! The one thread that writes to the store, in the order of the log.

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
use super::locate_damage::{damage_location, odd_file};
use super::open::{guarded, open, set_aside};
use super::startup_buffer::StartupBuffer;
use super::store::Store;
use super::{ArchiveError, Change, Shared};
use reeve_consensus::damage::{DataDirPart, chain};
use reeve_consensus::mutant::Mutant;

/// Changes written at once.
const BATCH_MAX: usize = 512;
/// How long the first of them waits for others: what is written together fills whole blocks, and whoever asks for it
/// meanwhile is not kept waiting. Those others wake nobody: who applies them has callers that wait for an answer.
pub(super) const LINGER: Duration = Duration::from_millis(50);
/// Between two tries to flush what was fetched. Each write and each look at the archive would try, and say that it failed.
pub(super) const AGAIN: Duration = Duration::from_secs(1);

pub(super) enum Job {
    Write(Vec<Change>),
    /// The State is at this revision, and these never were.
    Reach(Revision, Vec<(u64, u64)>),
    Flush(SyncSender<Result<(), ArchiveError>>),
    Settle(SyncSender<()>),
    /// Reads a few blocks on.
    Check(CheckCursor, SyncSender<Result<CheckCursor, ArchiveError>>),
    /// This store panicked, or says itself that it is broken.
    Replace(Arc<Store>, String),
}

/// The way to the thread.
pub(super) struct JobSender {
    queue: SyncSender<Job>,
    // Behind the queue: when that is gone, the thread is woken once more, and ends.
    bell: Unparker,
}

struct Unparker(Thread);

impl Drop for Unparker {
    fn drop(&mut self) {
        self.0.unpark();
    }
}

impl JobSender {
    pub(super) fn new(queue: SyncSender<Job>, thread: Thread) -> JobSender {
        JobSender { queue, bell: Unparker(thread) }
    }

    /// Hands changes in, for when the thread looks.
    pub(super) fn write(&self, changes: Vec<Change>) -> Result<(), ArchiveError> {
        let handed = self.queue.send(Job::Write(changes));
        handed.map_err(|_| ArchiveError::Stopped)
    }

    /// Hands in what is to be done at once.
    pub(super) fn ask(&self, job: Job) -> Result<(), ArchiveError> {
        self.queue.send(job).map_err(|_| ArchiveError::Stopped)?;
        self.bell.0.unpark();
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
        is_whole_before_flush: Mutant::WholeBeforeFlush.is_planted(),
    };
    let thread = thread::Builder::new().name("archive".to_owned());
    let running = thread.spawn(move || work(worker)).map_err(ArchiveError::disk("starting a thread"))?;
    Ok(running.thread().clone())
}

pub(super) struct Worker {
    shared: Arc<Shared>,
    inbox: Receiver<Job>,
    /// Taken and not in the store yet; kept while the store fails, and tried again with the next job.
    batch: Vec<Change>,
    /// When what was fetched could not be flushed the last time.
    flush_failed: Option<Instant>,
    is_whole_before_flush: bool,
}

impl Worker {
    /// Opens the store, and does what has come meanwhile. That is taken off the queue: a node that votes must go on applying.
    pub(super) fn open(mut self) -> Result<Worker, ArchiveError> {
        let (mut early, shared) = (StartupBuffer::default(), &self.shared);
        // The State is read first: callers wait for that, and both need the disk and the processor.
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

    /// Ends when the last handle is gone. `failed` hears of a disk that has failed, as soon as it has.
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

    /// Not one that was full: reads go on there, and who flushes next hears of it.
    fn failure(&self) -> Option<ArchiveError> {
        let failure = self.shared.store().ok()?.check_sound().err();
        failure.filter(|failure| !matches!(failure, ArchiveError::Failed(cause) if files::is_full(cause)))
    }

    /// Gathers changes, and does any other job behind those that have gathered; whether more of them may gather.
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

    /// Once the last gap has closed. After a failure, whoever asks for gaps a while later has it tried again.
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
            // The loop keeps these for itself.
            Job::Write(changes) => self.batch.extend(changes),
            Job::Flush(done) => {
                let flushed = written.and_then(|()| self.on_store(Store::flush));
                // Whoever asked may have left.
                done.send(flushed).ok();
            }
            Job::Settle(done) => {
                written.unwrap_or_else(log_failure);
                done.send(()).ok();
            }
            Job::Reach(revision, leaps) => {
                written.unwrap_or_else(log_failure);
                // Whatever has failed: an archive that did not know what it lacks would say that it is whole.
                self.on_store(|store| store.reach(revision.0, &leaps)).unwrap_or_else(log_failure);
                // In this order: who has seen it written looks at the other next.
                self.shared.reaching.fetch_sub(1, Ordering::SeqCst);
                self.shared.written.fetch_add(1, Ordering::SeqCst);
            }
            Job::Check(reading, done) => {
                let read = written.and_then(|()| self.check(reading));
                // Whoever asked may have left.
                done.send(read).ok();
            }
            Job::Replace(broken, cause) => self.replace(&broken, &cause).unwrap_or_else(log_failure),
        }
        let can_keep = !self.shared.is_behind.load(Ordering::SeqCst);
        if can_keep && self.shared.store().is_ok_and(|store| store.gap().is_some()) {
            self.shared.missing.notify_one();
        }
    }

    /// Reads on. What it finds to be gone is missing from now on, before anybody can ask for it again.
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

    /// Works on the store; one that breaks is replaced, and the work is done on the new one.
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

    /// Sets the folder aside and begins a new one in which everything so far is missing. Several may have met the same
    /// damage: only the first of them counts.
    fn replace(&self, broken: &Arc<Store>, cause: &str) -> Result<(), ArchiveError> {
        let before = self.shared.store()?;
        if !Arc::ptr_eq(&before, broken) {
            return Ok(());
        }
        // Its disk has failed, and what it could not write is gone from under it. The node ends of that, and the log brings
        // it again; a new store would lack all that was ever durable, and hide the failure.
        broken.check_sound()?;
        let location = odd_file(&self.shared.dir);
        self.shared
            .damages
            .found(DataDirPart::Archive, format!("{location}: {cause}; it is set aside and fetched again"));
        set_aside(&self.shared.dir)?;
        let store = open(&self.shared.dir, &self.shared.cipher)?;
        // It knows what it lacks also where it has no room to say so, and the broken one must go.
        store.reach(before.last(), &before.leaps()).unwrap_or_else(log_failure);
        self.shared.store.get().ok_or(ArchiveError::Opening)?.store(Arc::new(store));
        Ok(())
    }
}

/// The next job, when one is there in time or somebody asks.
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

    /// What a thread hears that would linger for a minute, once it does.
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
    fn who_asks_is_not_kept_waiting_and_nor_is_the_end() {
        let (began, minute) = (Instant::now(), Duration::from_secs(60));
        let job = received_job(|jobs| jobs.ask(Job::Settle(sync_channel(1).0)).unwrap());
        assert!(matches!(job, Some(Job::Settle(_))));
        assert!(received_job(drop).is_none());
        assert!(began.elapsed() < minute, "it looked only when its time was over");
    }
}
