//! Runs checks that take longer than one question of the registry may.
//!
//! The first question starts the check, and the registry repeats the question until the check has finished.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::hosting::Hosting;

/// How long an answer waits for the check to finish. The registry waits four seconds, of which one may pass before the
/// agent gets the question.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// A check that the registry has not asked about for this long is stopped, and its result is dropped.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);
const CHECKS_MAX: usize = 1_024;

/// A handle to the running and the recently finished checks. `T` is a check's progress or result.
#[derive(Clone)]
pub(super) struct Checks<T> {
    hosting: Hosting,
    /// By the name that the registry has given the check.
    open: Arc<Mutex<BTreeMap<String, Check<T>>>>,
}

struct Check<T> {
    requested_at: Instant,
    progress: watch::Receiver<T>,
}

impl<T: Clone + Send + Sync + 'static> Checks<T> {
    pub(super) fn new(hosting: Hosting) -> Checks<T> {
        Checks { hosting, open: Arc::default() }
    }

    /// The check's result, or its progress if it does not finish soon. A new check begins as `started`, and `run`
    /// publishes its progress.
    pub(super) async fn answer<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: String,
        started: T,
        is_finished: fn(&T) -> bool,
        run: impl FnOnce(watch::Sender<T>) -> F,
    ) -> Result<T, &'static str> {
        let mut progress = self.find_or_start(name, started, run)?;
        let _ = timeout(ANSWER_WITHIN, progress.wait_for(is_finished)).await;
        let answer = progress.borrow().clone();
        Ok(answer)
    }

    fn find_or_start<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: String,
        started: T,
        run: impl FnOnce(watch::Sender<T>) -> F,
    ) -> Result<watch::Receiver<T>, &'static str> {
        let mut open = self.open.lock();
        if let Some(check) = open.get_mut(&name) {
            check.requested_at = Instant::now();
            return Ok(check.progress.clone());
        }
        if self.hosting.own().is_none() && !self.hosting.is_ready() {
            return Err("the server is down, or another agent manages the server");
        }
        if open.len() >= CHECKS_MAX {
            return Err("its agent has too many checks; try again in a minute");
        }
        let (publish, progress) = watch::channel(started);
        open.insert(name.clone(), Check { requested_at: Instant::now(), progress: progress.clone() });
        let (checks, work) = (self.clone(), run(publish));
        self.hosting.tasks().spawn_job(async move {
            tokio::select! {
                () = work => checks.expire(&name).await,
                () = checks.expire(&name) => {}
            }
        });
        Ok(progress)
    }

    /// Waits until the registry has stopped asking about the check, and then forgets the check.
    async fn expire(&self, name: &str) {
        while let Some(at) = self.expiry(name) {
            sleep_until(at).await;
        }
    }

    /// When the check will expire. Removes the check and returns `None` if that time has passed.
    fn expiry(&self, name: &str) -> Option<Instant> {
        let mut open = self.open.lock();
        let at = open.get(name)?.requested_at + ABANDONED_AFTER;
        if at <= Instant::now() {
            open.remove(name);
            return None;
        }
        Some(at)
    }
}
