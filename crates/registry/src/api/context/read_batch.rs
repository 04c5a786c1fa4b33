//! Merges concurrent linearizable reads into one request to consensus.
//!
//! ```text
//! first read opens a batch ─► yields so that others join ─► closes it ─► asks consensus ─► shares the view
//! ```
//! Without batching, the first read would start a round of consensus alone, and the other reads would wait for a
//! second round. A read cannot join a batch whose request was already sent, because the result could miss a write that
//! was acknowledged before this read arrived.
//!
//! The read that opens a batch is called the host. The reads that join the batch are called guests.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// If a batch had at least this many guests, the next batch stays open until the runtime's timer ticks (within a
/// millisecond), so that more reads can join. Waiting pays off only under such load, because a round of consensus
/// costs about as much as sending `MANY` responses. Under lower load, a read does not wait for the timer.
const MANY: usize = 8;
const TICK: Duration = Duration::from_micros(1);

/// Groups concurrent reads into batches. Cheap to clone.
pub(crate) struct ReadBatcher<T>(Arc<Mutex<BatcherState<T>>>);

struct BatcherState<T> {
    open: Option<ReadBatch<T>>,
    /// Whether the last batch had at least `MANY` guests.
    are_large: bool,
}

struct ReadBatch<T> {
    /// The deadline of the host, the read that opened the batch.
    deadline: Instant,
    guests: Vec<oneshot::Sender<T>>,
}

enum BatchRole<'a, T> {
    Host {
        open: OpenBatchGuard<'a, T>,
        expects_many: bool,
    },
    Guest(oneshot::Receiver<T>),
    /// The read's deadline is earlier than the host's, so it does not join.
    Alone,
}

/// Closes the batch if its host is dropped.
struct OpenBatchGuard<'a, T>(Option<&'a ReadBatcher<T>>);

impl<T> OpenBatchGuard<'_, T> {
    fn close(&mut self) -> Option<ReadBatch<T>> {
        let mut parties = self.0.take()?.0.lock();
        let party = parties.open.take()?;
        parties.are_large = party.guests.len() >= MANY;
        Some(party)
    }
}

impl<T> Drop for OpenBatchGuard<'_, T> {
    fn drop(&mut self) {
        self.close();
    }
}

impl<T> Default for ReadBatcher<T> {
    fn default() -> ReadBatcher<T> {
        ReadBatcher(Arc::new(Mutex::new(BatcherState { open: None, are_large: false })))
    }
}

impl<T> Clone for ReadBatcher<T> {
    fn clone(&self) -> ReadBatcher<T> {
        ReadBatcher(self.0.clone())
    }
}

impl<T: Clone> ReadBatcher<T> {
    /// Performs a read, in a batch if possible. `ask` is the future that sends the request to consensus. A guest gets
    /// the result of the host's `ask`, which always starts after the guest joined. If the host fails or is dropped,
    /// each guest runs its own `ask`.
    ///
    /// `ask` must do nothing until it is polled, and must finish by the deadline.
    pub(crate) async fn answer<E>(
        &self,
        deadline: Instant,
        ask: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        match self.join(deadline) {
            BatchRole::Host { mut open, expects_many } => {
                if expects_many {
                    tokio::time::sleep(TICK).await;
                }
                tokio::task::yield_now().await;
                let guests = open.close().map(|party| party.guests);
                let answer = ask.await?;
                for guest in guests.into_iter().flatten() {
                    // The guest may have been dropped.
                    drop(guest.send(answer.clone()));
                }
                Ok(answer)
            }
            BatchRole::Guest(handed) => match handed.await {
                Ok(answer) => Ok(answer),
                Err(_) => ask.await,
            },
            BatchRole::Alone => ask.await,
        }
    }

    fn join(&self, deadline: Instant) -> BatchRole<'_, T> {
        let mut parties = self.0.lock();
        match &mut parties.open {
            Some(party) if party.deadline > deadline => BatchRole::Alone,
            Some(party) => {
                let (guest, handed) = oneshot::channel();
                party.guests.push(guest);
                BatchRole::Guest(handed)
            }
            None => {
                let guests = Vec::new();
                parties.open = Some(ReadBatch { deadline, guests });
                BatchRole::Host { open: OpenBatchGuard(Some(self)), expects_many: parties.are_large }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicU64, Ordering};

    use futures::future::{join_all, pending};
    use futures::poll;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Returns the number of calls so far, including this one.
    async fn ask(calls: &AtomicU64) -> Result<u64, ()> {
        Ok(calls.fetch_add(1, Ordering::Relaxed) + 1)
    }

    #[tokio::test]
    async fn a_read_shares_the_hosts_request_unless_its_deadline_is_earlier() {
        let (together, ask_count, deadline) =
            (ReadBatcher::default(), AtomicU64::new(0), Instant::now() + MINUTE);
        for round in 1..=3 {
            let calls = (0..20).map(|_| together.answer(deadline, ask(&ask_count)));
            assert_eq!(join_all(calls).await, [Ok(round); 20]);
        }
        let calls =
            [deadline, deadline - MINUTE, deadline + MINUTE].map(|own| together.answer(own, ask(&ask_count)));
        assert_eq!(join_all(calls).await, [Ok(5), Ok(4), Ok(5)]);
    }

    #[tokio::test]
    async fn a_read_does_not_share_a_request_that_was_sent_before_it_arrived() {
        let (together, deadline) = (ReadBatcher::default(), Instant::now() + MINUTE);
        let (asks, started) = oneshot::channel();
        let (answer, answered) = oneshot::channel();
        let first = together.answer(deadline, async {
            asks.send(()).unwrap();
            answered.await
        });
        let late = async {
            started.await.unwrap();
            let mut late = pin!(together.answer(deadline, async { Ok::<_, ()>("new") }));
            assert!(poll!(&mut late).is_pending());
            answer.send("old").unwrap();
            late.await
        };
        assert_eq!(tokio::join!(first, late), (Ok("old"), Ok("new")));
    }

    #[tokio::test]
    async fn guests_send_their_own_requests_if_the_host_fails_or_is_dropped() {
        let (together, calls, deadline) =
            (ReadBatcher::default(), AtomicU64::new(0), Instant::now() + MINUTE);
        let fails = together.answer(deadline, async { Err(()) });
        let guest = together.answer(deadline, ask(&calls));
        assert_eq!(tokio::join!(biased; fails, guest), (Err(()), Ok(1)));

        let mut leaves = Box::pin(together.answer(deadline, pending::<Result<u64, ()>>()));
        let mut guest = pin!(together.answer(deadline, ask(&calls)));
        assert!(poll!(&mut leaves).is_pending() && poll!(&mut guest).is_pending());
        drop(leaves);
        assert_eq!(guest.await, Ok(2));
        assert_eq!(together.answer(deadline, ask(&calls)).await, Ok(3));
    }
}
