//! Buffers the writes that arrive before the archive's `Store` (its database on disk) is open.

use std::sync::mpsc::{Receiver, TryRecvError};
use std::thread;

use super::ArchiveError;
use super::worker::{Job, LINGER};

/// How many changes are buffered while the store opens. Further changes stay in the writer's queue, and a full queue
/// blocks the state machine.
pub(super) const EARLY_MAX: usize = if cfg!(test) { 10_000 } else { 200_000 };

/// The jobs that arrived before the store was open.
#[derive(Default)]
pub(super) struct StartupBuffer {
    pub(super) jobs: Vec<Job>,
    pub(super) changes: usize,
}

impl StartupBuffer {
    fn is_full(&self) -> bool {
        self.changes >= EARLY_MAX
    }

    /// Whether a caller is blocked until the store is open.
    pub(super) fn keeps_waiting(&self) -> bool {
        self.is_full() || matches!(self.jobs.last(), Some(Job::Flush(_)))
    }

    /// Buffers the next job. Sleeps briefly instead if no job is waiting or the buffer is full.
    pub(super) fn take(&mut self, inbox: &Receiver<Job>) -> Result<(), ArchiveError> {
        match (!self.is_full()).then(|| inbox.try_recv()) {
            Some(Ok(job)) => {
                if let Job::Write(changes) = &job {
                    self.changes += changes.len();
                }
                self.jobs.push(job);
            }
            Some(Err(TryRecvError::Disconnected)) => return Err(ArchiveError::Stopped),
            Some(Err(TryRecvError::Empty)) | None => thread::park_timeout(LINGER),
        }
        Ok(())
    }
}
