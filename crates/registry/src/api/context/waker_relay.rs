//! Batches the wake-ups that another thread sends to waiting calls. One relay task, on the same thread as the calls,
//! receives the wake-ups and wakes the calls together.
//!
//! ```text
//! consensus wakes a, b, c ─► one queue ─► the relay wakes a, b, c ─► their connection sends three answers at once
//! ```
//! Tokio polls the tasks in its local queue before any task that another thread woke. When a call finishes, it wakes
//! its connection's task, which goes into the local queue. Without the relay, the connection's task would therefore
//! run before the next call, and would send each response separately. Each response would cost a TLS record and a
//! system call on both the server and the client.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use tokio::sync::mpsc;

/// The maximum number of calls to wake in one batch. The queue itself needs no bound, because the concurrency limits
/// already bound the number of waiting calls.
const AT_ONCE_MAX: usize = 1_024;

/// A handle to the relay task, which ends when the last handle is dropped.
#[derive(Clone)]
pub(crate) struct WakerRelay(mpsc::UnboundedSender<Waker>);

/// Wakes a call by way of the relay.
struct RelayedWaker {
    relay: WakerRelay,
    call: Waker,
}

impl Wake for RelayedWaker {
    fn wake(self: Arc<RelayedWaker>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<RelayedWaker>) {
        if let Err(unsent) = self.relay.0.send(self.call.clone()) {
            unsent.0.wake();
        }
    }
}

impl WakerRelay {
    /// Spawns the relay task. Call it on the runtime that runs the calls.
    pub(crate) fn begin() -> WakerRelay {
        let (relay, mut woken) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let mut calls = Vec::new();
            while woken.recv_many(&mut calls, AT_ONCE_MAX).await > 0 {
                calls.drain(..).for_each(Waker::wake);
            }
        });
        WakerRelay(relay)
    }

    /// Awaits a future that another thread completes.
    pub(crate) async fn wait<F: Future + Unpin>(&self, mut work: F) -> F::Output {
        poll_fn(|context| {
            let via =
                Waker::from(Arc::new(RelayedWaker { relay: self.clone(), call: context.waker().clone() }));
            Pin::new(&mut work).poll(&mut Context::from_waker(&via))
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    const CALLS: usize = 20;

    /// Completes all calls at once from another thread. Returns how many responses were ready each time the simulated
    /// connection's task ran.
    async fn sent_together(relay: Option<WakerRelay>) -> Vec<usize> {
        let (answer, mut answers) = mpsc::unbounded_channel();
        let connection = tokio::spawn(async move {
            let mut sent = Vec::new();
            while let found @ 1.. = answers.recv_many(&mut Vec::new(), CALLS).await {
                sent.push(found);
            }
            sent
        });
        let (waits, mut waiting) = mpsc::unbounded_channel();
        for _ in 0..CALLS {
            let (relay, answer, waits) = (relay.clone(), answer.clone(), waits.clone());
            tokio::spawn(async move {
                let (end, ended) = oneshot::channel::<()>();
                waits.send(end).unwrap();
                match relay {
                    Some(relay) => relay.wait(ended).await.unwrap(),
                    None => ended.await.unwrap(),
                }
                answer.send(()).unwrap();
            });
        }
        drop(answer);
        let mut ends = Vec::new();
        while ends.len() < CALLS {
            waiting.recv_many(&mut ends, CALLS).await;
        }
        let consensus = move || ends.into_iter().for_each(|end| end.send(()).unwrap());
        std::thread::spawn(consensus).join().unwrap();
        connection.await.unwrap()
    }

    #[tokio::test]
    async fn calls_that_end_together_are_answered_together() {
        assert_eq!(sent_together(Some(WakerRelay::begin())).await, [CALLS]);
        let without_relay = sent_together(None).await;
        assert!(
            without_relay.len() > CALLS / 2,
            "the runtime now batches wake-ups itself, so the relay is obsolete: {without_relay:?}"
        );
    }

    #[tokio::test]
    async fn a_call_is_woken_when_the_relay_has_ended() {
        let ended = WakerRelay(mpsc::unbounded_channel().0);
        assert_eq!(sent_together(Some(ended)).await.iter().sum::<usize>(), CALLS);
    }
}
