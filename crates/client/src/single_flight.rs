//! Lets only one caller at a time work on a key. Other callers wait, and then check whether the work is still needed.

use std::{collections::HashMap, hash::Hash, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::sync::{Mutex as Turn, OwnedMutexGuard};

/// One lock per key. A lock's holder can store a note of type `N` that explains the delay to the waiting callers. A
/// key uses memory only while a caller holds or waits for its lock.
pub(crate) struct SingleFlight<K, N = ()> {
    lines: Mutex<HashMap<K, KeyQueue<N>>>,
}

#[derive(Default)]
struct KeyQueue<N> {
    lock: Arc<Turn<()>>,
    /// The number of callers that hold or wait for the lock.
    people: usize,
    note: N,
}

/// Holds one key's lock. Dropping the guard releases the lock.
pub(crate) struct FlightGuard<'a, K: Eq + Hash, N> {
    flights: &'a SingleFlight<K, N>,
    key: K,
    guard: Option<OwnedMutexGuard<()>>,
}

impl<K, N> Default for SingleFlight<K, N> {
    fn default() -> SingleFlight<K, N> {
        SingleFlight { lines: Mutex::default() }
    }
}

impl<K: Eq + Hash + Clone, N: Copy + Default> SingleFlight<K, N> {
    /// Waits for the key's lock. On a timeout, returns the key's latest note as the error.
    pub(crate) async fn enter(&self, key: K, timeout: Duration) -> Result<FlightGuard<'_, K, N>, N> {
        let lock = {
            let mut lines = self.lines.lock();
            let line = lines.entry(key.clone()).or_default();
            line.people += 1;
            line.lock.clone()
        };
        let mut flight = FlightGuard { flights: self, key, guard: None };
        flight.guard = tokio::time::timeout(timeout, lock.lock_owned()).await.ok();
        if flight.guard.is_some() {
            return Ok(flight);
        }
        let note = self.lines.lock().get(&flight.key).map(|line| line.note);
        Err(note.unwrap_or_default())
    }
}

impl<K: Eq + Hash, N> FlightGuard<'_, K, N> {
    /// Records why the callers are waiting. The note stays until it is replaced or the key has no more callers.
    pub(crate) fn note(&self, note: N) {
        if let Some(line) = self.flights.lines.lock().get_mut(&self.key) {
            line.note = note;
        }
    }
}

impl<K: Eq + Hash, N> Drop for FlightGuard<'_, K, N> {
    fn drop(&mut self) {
        let mut lines = self.flights.lines.lock();
        self.guard.take();
        if let Some(line) = lines.get_mut(&self.key) {
            line.people -= 1;
            if line.people == 0 {
                lines.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test]
    async fn one_caller_runs_at_a_time_and_the_key_is_removed_afterwards() {
        let flights = Arc::new(SingleFlight::<u8>::default());
        let (inside, most) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let tasks: Vec<_> = (0..20)
            .map(|_| {
                let (flights, inside, most) = (flights.clone(), inside.clone(), most.clone());
                tokio::spawn(async move {
                    let _guard = flights.enter(1, Duration::MAX).await.unwrap();
                    most.fetch_max(inside.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                    tokio::task::yield_now().await;
                    inside.fetch_sub(1, Ordering::SeqCst);
                })
            })
            .collect();
        for task in tasks {
            task.await.unwrap();
        }
        assert_eq!(most.load(Ordering::SeqCst), 1);
        assert!(flights.lines.lock().is_empty());
    }

    #[tokio::test]
    async fn timed_out_caller_gets_the_note_and_the_last_caller_clears_it() {
        let flights = SingleFlight::<u8, u8>::default();
        let first = flights.enter(1, Duration::MAX).await.unwrap();
        first.note(7);
        assert_eq!(flights.enter(1, Duration::ZERO).await.err(), Some(7));
        drop(first);
        let _next = flights.enter(1, Duration::MAX).await.unwrap();
        assert_eq!(flights.enter(1, Duration::ZERO).await.err(), Some(0));
    }
}
