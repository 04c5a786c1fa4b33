//! A node's threads. One thread runs consensus and the peer listener, and the other threads run everything else.
//!
//! ```text
//! consensus:  openraft ─ apply ─ peer listener ─ peer channels     votes, heartbeats, appends
//! calls:      API ─ watch streams ─ controller ─ probes            as many as `runtime.worker_threads`
//! background: snapshots ─ hashes of the whole State ─ scrubbing    one per job, at low priority
//! ```
//! A flood of API calls keeps only the `calls` threads busy. A local read never leaves its `calls` thread, because
//! every thread can read the published State. A write or a linearizable read makes one round trip to the consensus
//! thread.

use std::io;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

/// The nice value of background threads. On a busy CPU, such a thread gets about a tenth of a normal thread's time.
const NICE: i32 = 10;
/// How long an exiting node waits for blocking tasks.
///
/// A DNS lookup for a peer that no longer exists can block for 10 s or more. Without this limit, dropping the runtime
/// would wait for that lookup. Abandoning the tasks is safe, because every write to disk tolerates being interrupted.
const BLOCKING_WORK_TIMEOUT: Duration = Duration::from_millis(500);

/// The threads that run a node's async tasks.
pub struct Threads {
    calls: Runtime,
    consensus: Option<ConsensusThread>,
}

struct ConsensusThread {
    handle: Handle,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Threads {
    /// Starts the threads that serve the API. `calls` is the number of these threads.
    /// If `is_consensus_apart` is set, also starts a separate thread for consensus.
    pub fn begin(calls: usize, is_consensus_apart: bool) -> io::Result<Threads> {
        Ok(Threads {
            calls: for_calls(calls)?,
            consensus: is_consensus_apart.then(ConsensusThread::begin).transpose()?,
        })
    }

    /// The runtime for consensus and the peer listener.
    pub fn of_consensus(&self) -> Handle {
        let apart = self.consensus.as_ref().map(|consensus| &consensus.handle);
        apart.unwrap_or_else(|| self.calls.handle()).clone()
    }

    /// Runs a future to completion on the runtime for API calls, then shuts down all threads.
    pub fn run<T>(self, future: impl Future<Output = T>) -> T {
        let ended = self.calls.block_on(future);
        if let Some(consensus) = self.consensus {
            consensus.end();
        }
        self.calls.shutdown_timeout(BLOCKING_WORK_TIMEOUT);
        ended
    }
}

impl ConsensusThread {
    fn begin() -> io::Result<ConsensusThread> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel();
        let run = move || {
            // An error means that the sender was dropped, which also stops this thread.
            drop(runtime.block_on(stopped));
            runtime.shutdown_timeout(BLOCKING_WORK_TIMEOUT);
        };
        let thread = std::thread::Builder::new().name("consensus".to_owned()).spawn(run)?;
        Ok(ConsensusThread { handle, stop, thread })
    }

    fn end(self) {
        // Sending fails if the thread has already exited.
        let _ = self.stop.send(());
        if self.thread.join().is_err() {
            tracing::warn!("the Raft thread did not stop cleanly");
        }
    }
}

/// Permanently lowers this thread's priority.
pub fn step_back() {
    if let Err(error) = rustix::process::nice(NICE) {
        tracing::debug!(%error, "cannot lower the priority of background work");
    }
}

/// Yields the CPU between two pieces of a long job, so that the job does not delay Raft writes.
///
/// A low priority alone is not enough. Once a low-priority thread is running, it keeps the CPU for milliseconds. A
/// single Raft write has to wait for the CPU about twenty times, so those delays would add up.
pub fn yield_cpu() {
    std::thread::sleep(Duration::from_micros(1));
}

/// Runs long, non-urgent work on a new low-priority thread.
pub async fn in_background<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (done, is_done) = oneshot::channel();
    let run = move || {
        step_back();
        // The caller may have been cancelled.
        let _ = done.send(work());
    };
    std::thread::Builder::new().name("background".to_owned()).spawn(run)?;
    is_done.await.map_err(|_| io::Error::other("a background task panicked"))
}

/// Builds the runtime for API calls. If `threads` is 1, this is tokio's current-thread runtime, which avoids handing
/// tasks from one thread to another.
fn for_calls(threads: usize) -> io::Result<Runtime> {
    match threads {
        1 => Builder::new_current_thread().enable_all().build(),
        more => Builder::new_multi_thread().worker_threads(more).enable_all().build(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(is_consensus_apart: bool) -> (Option<String>, Option<String>) {
        let threads = Threads::begin(1, is_consensus_apart).unwrap();
        let consensus = threads.of_consensus();
        let name = || std::thread::current().name().map(str::to_owned);
        threads.run(async move { (name(), consensus.spawn(async move { name() }).await.unwrap()) })
    }

    #[test]
    fn consensus_has_its_own_thread_only_if_configured() {
        let (calls, consensus) = names(true);
        assert_eq!(consensus.as_deref(), Some("consensus"));
        assert_ne!(calls, consensus);
        let (calls, consensus) = names(false);
        assert_eq!(calls, consensus);
    }

    #[test]
    fn only_background_threads_have_a_lower_priority() {
        let threads = Threads::begin(1, true).unwrap();
        let nice = || rustix::process::nice(0).unwrap();
        let before = nice();
        let (there, here) = threads.run(async move { (in_background(nice).await.unwrap(), nice()) });
        assert_eq!((there, here), (before + NICE, before));
    }

    #[test]
    fn a_blocked_dns_lookup_does_not_delay_the_exit() {
        const LOOKUP: Duration = Duration::from_secs(30);
        let threads = Threads::begin(2, true).unwrap();
        let consensus = threads.of_consensus();
        let began = std::time::Instant::now();
        threads.run(async move {
            for runtime in [consensus, Handle::current()] {
                let (started, has_started) = oneshot::channel();
                runtime.spawn_blocking(move || {
                    started.send(()).unwrap();
                    std::thread::sleep(LOOKUP);
                });
                has_started.await.unwrap();
            }
        });
        assert!(began.elapsed() < LOOKUP);
    }

    #[test]
    fn a_background_panic_is_returned_as_an_error() {
        let threads = Threads::begin(1, false).unwrap();
        let panicked = threads.run(in_background(|| panic!("on purpose")));
        assert!(panicked.is_err());
    }

    #[test]
    fn a_call_that_never_yields_does_not_keep_consensus_from_running() {
        let threads = Threads::begin(1, true).unwrap();
        let consensus = threads.of_consensus();
        threads.run(async move {
            let (done, is_done) = std::sync::mpsc::channel();
            consensus.spawn(async move {
                tokio::task::yield_now().await;
                done.send(()).unwrap();
            });
            // Block the only thread for API calls. If consensus shared this thread, `recv` would never return.
            is_done.recv().unwrap();
        });
    }
}
