//! Runs one task per key at a time; the other callers wait and then check again.

use std::{collections::HashMap, hash::Hash, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::sync::{Mutex as Turn, OwnedMutexGuard};

/// Turns by key, with a note `N` from who works to those who wait. A key costs memory only while somebody is at it.
pub(crate) struct SingleFlight<K, N = ()> {
    lines: Mutex<HashMap<K, KeyQueue<N>>>,
}

#[derive(Default)]
struct KeyQueue<N> {
    lock: Arc<Turn<()>>,
    /// Who works, and who waits.
    people: usize,
    note: N,
}

/// The right to work on one key; ends when dropped.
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
    /// Waits for the key's turn; when it does not come in time, the last note of those ahead.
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
    /// Says what keeps the line waiting. It stands until the next note, or until all are gone.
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
    async fn one_works_while_the_others_wait_and_nothing_is_left_behind() {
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
    async fn who_gives_up_reads_the_note_and_it_goes_with_the_last() {
        let flights = SingleFlight::<u8, u8>::default();
        let first = flights.enter(1, Duration::MAX).await.unwrap();
        first.note(7);
        assert_eq!(flights.enter(1, Duration::ZERO).await.err(), Some(7));
        drop(first);
        let _next = flights.enter(1, Duration::MAX).await.unwrap();
        assert_eq!(flights.enter(1, Duration::ZERO).await.err(), Some(0));
    }
}
