//! Computes and caches the hash of State, one computation at a time.
//!
//! Requests that arrive during one computation all share the next computation, even if the State keeps changing.
//!
//! ```text
//! ask ─► cached hash is recent enough? ─► return it
//!                  └ no: wait for the running computation ─► check again ─► hash the current State for all waiters
//! ```

use std::sync::Arc;

use reeve_domain::State;
use tokio::sync::Mutex;
use tokio::task::JoinError;

use reeve_consensus::PublishedState;

type HashFn = dyn Fn(&State) -> [u8; 32] + Send + Sync;

/// Caches the most recently computed hash.
#[derive(Clone)]
pub(crate) struct StateHashCache {
    known: Arc<Mutex<Option<HashedState>>>,
    hash_fn: Arc<HashFn>,
}

/// A State and its hash.
#[derive(Clone)]
pub(crate) struct HashedState {
    pub of: Arc<PublishedState>,
    pub hash: [u8; 32],
}

impl StateHashCache {
    pub(crate) fn by(hash_fn: impl Fn(&State) -> [u8; 32] + Send + Sync + 'static) -> StateHashCache {
        StateHashCache { known: Arc::default(), hash_fn: Arc::new(hash_fn) }
    }

    /// Returns `state` or a newer State, together with its hash. `now` must return the current State; it is called
    /// only after the lock is acquired.
    pub(crate) async fn of(
        &self,
        state: &Arc<PublishedState>,
        now: impl FnOnce() -> Arc<PublishedState>,
    ) -> Result<HashedState, JoinError> {
        let mut guard = self.known.clone().lock_owned().await;
        if let Some(known) = guard.as_ref().filter(|known| is_as_new(known, state)) {
            return Ok(known.clone());
        }
        let hash_fn = self.hash_fn.clone();
        let of = newer(now(), state.clone());
        // The blocking task owns the lock guard. If the caller is dropped, the lock stays held until the computation
        // ends, so a second computation cannot start.
        let reckoned = tokio::task::spawn_blocking(move || {
            let hash = hash_fn(&of.state);
            guard.insert(HashedState { of, hash }).clone()
        });
        reckoned.await
    }
}

fn is_as_new(known: &HashedState, state: &PublishedState) -> bool {
    known.of.applied_index >= state.applied_index
}

fn newer(one: Arc<PublishedState>, other: Arc<PublishedState>) -> Arc<PublishedState> {
    match one.applied_index >= other.applied_index {
        true => one,
        false => other,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::mpsc;
    use std::time::Duration;

    use parking_lot::Mutex;

    use super::*;

    /// Builds a State whose revision and applied index are both `changes`.
    fn after(changes: u64) -> Arc<PublishedState> {
        let state = State { revision: reeve_domain::Revision(changes), ..State::default() };
        Arc::new(PublishedState { state, applied_index: changes })
    }

    /// A cache that signals the start of each computation. The computation then blocks until the test releases it.
    fn slow() -> (StateHashCache, mpsc::Receiver<u64>, mpsc::Sender<()>) {
        let (begun, begins) = mpsc::channel();
        let (go, goes) = mpsc::channel::<()>();
        let goes = Mutex::new(goes);
        let hashes = StateHashCache::by(move |state| {
            begun.send(state.revision.0).unwrap();
            goes.lock().recv().unwrap();
            state.hash()
        });
        (hashes, begins, go)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn requests_that_arrive_during_a_computation_share_the_next_computation() {
        const ASKERS: u64 = 20;
        let (hashes, begins, go) = slow();
        let now = Arc::new(AtomicU64::new(0));
        let ask = |changes: u64| {
            let (hashes, now) = (hashes.clone(), now.clone());
            now.store(changes, Ordering::SeqCst);
            let known = async move {
                let latest = || after(now.load(Ordering::SeqCst));
                hashes.of(&after(changes), latest).await.unwrap()
            };
            tokio::spawn(known)
        };
        let first = ask(1);
        assert_eq!(tokio::task::block_in_place(|| begins.recv()), Ok(1));
        let others: Vec<_> = (2..=ASKERS).map(ask).collect();
        go.send(()).unwrap();
        assert_eq!(first.await.unwrap().hash, after(1).state.hash());
        assert_eq!(tokio::task::block_in_place(|| begins.recv()), Ok(ASKERS));
        go.send(()).unwrap();
        for other in others {
            let known = other.await.unwrap();
            assert_eq!(known.of.applied_index, ASKERS);
            assert_eq!(known.hash, after(ASKERS).state.hash());
        }
        assert!(begins.try_recv().is_err(), "two computations serve all requests");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_dropped_request_does_not_let_two_computations_run_at_once() {
        let (hashes, begins, go) = slow();
        for changes in 1..=3 {
            let hashes = hashes.clone();
            let request =
                tokio::spawn(async move { hashes.of(&after(changes), || after(changes)).await.map(drop) });
            if changes == 1 {
                assert_eq!(tokio::task::block_in_place(|| begins.recv()), Ok(1));
            }
            request.abort();
            assert!(request.await.unwrap_err().is_cancelled());
        }
        let last = tokio::spawn(async move { hashes.of(&after(4), || after(4)).await.unwrap() });
        // No second computation should start. The only way to check this is to wait until a timeout expires.
        let second = tokio::task::block_in_place(|| begins.recv_timeout(Duration::from_millis(300)));
        assert!(second.is_err(), "a second computation started while the first was still running");
        go.send(()).unwrap();
        assert_eq!(tokio::task::block_in_place(|| begins.recv()), Ok(4));
        go.send(()).unwrap();
        assert_eq!(last.await.unwrap().of.applied_index, 4);
    }
}
