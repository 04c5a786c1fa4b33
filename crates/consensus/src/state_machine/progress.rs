//! A monotonic counter that wakes each waiter once, when its target value is reached.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Cancelled waiters are cleaned up only when the total number of waiters exceeds this limit.
const GIVEN_UP_MAX: usize = 4_096;

/// A monotonic counter that tasks can wait on.
#[derive(Default)]
pub(crate) struct Progress {
    reached: AtomicU64,
    waiting: Mutex<Waiters>,
}

#[derive(Default)]
struct Waiters {
    by_goal: BTreeMap<u64, Vec<oneshot::Sender<()>>>,
    count: usize,
    /// The number of waiters that remained after the last cleanup. The next cleanup runs only when `count` is more
    /// than twice this number.
    left: usize,
}

impl Progress {
    /// Raises the counter to `at`, and wakes the waiters whose target is reached. The counter never decreases.
    pub(crate) fn reach(&self, at: u64) {
        // Update the counter before taking the lock, so that no wakeup is lost. A waiter that registers later sees
        // the new value. A waiter that registered earlier is woken below.
        self.reached.fetch_max(at, Ordering::SeqCst);
        let mut waiting = self.waiting.lock();
        while let Some(first) = waiting.by_goal.first_entry()
            && *first.key() <= at
        {
            let there = first.remove();
            waiting.count -= there.len();
            for waiter in there {
                // The waiter may have been cancelled.
                let _ = waiter.send(());
            }
        }
    }

    /// Waits until the counter reaches `goal`. That may never happen, so the caller needs a deadline.
    pub(crate) async fn wait(&self, goal: u64) {
        let Some(reached) = self.register(goal) else {
            return;
        };
        if reached.await.is_err() {
            // The node is stopping, so the goal will never be reached.
            std::future::pending().await
        }
    }

    fn register(&self, goal: u64) -> Option<oneshot::Receiver<()>> {
        if self.reached.load(Ordering::SeqCst) >= goal {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        if self.reached.load(Ordering::SeqCst) >= goal {
            return None;
        }
        waiting.by_goal.entry(goal).or_default().push(sender);
        waiting.count += 1;
        if waiting.count > GIVEN_UP_MAX.max(2 * waiting.left) {
            waiting.clear_given_up();
        }
        Some(receiver)
    }
}

impl Waiters {
    fn clear_given_up(&mut self) {
        self.by_goal.retain(|_, waiters| {
            waiters.retain(|waiter| !waiter.is_closed());
            !waiters.is_empty()
        });
        self.count = self.by_goal.values().map(Vec::len).sum();
        self.left = self.count;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_waiter_is_woken_when_its_goal_is_reached_and_not_before() {
        let progress = Progress::default();
        progress.reach(3);
        progress.wait(3).await;
        let (mut near, mut far) = (Box::pin(progress.wait(5)), Box::pin(progress.wait(9)));
        assert!((&mut near).now_or_never().is_none() && (&mut far).now_or_never().is_none());
        progress.reach(4);
        assert!((&mut near).now_or_never().is_none());
        progress.reach(7);
        near.await;
        assert!((&mut far).now_or_never().is_none());
        progress.reach(6);
        assert_eq!(progress.reached.load(Ordering::SeqCst), 7, "the counter never decreases");
        progress.reach(9);
        far.await;
        assert_eq!(progress.waiting.lock().count, 0);
    }

    #[tokio::test]
    async fn no_wakeup_is_lost() {
        let progress = Arc::new(Progress::default());
        let waiting: Vec<_> = (1..=2_000)
            .map(|goal| {
                let progress = progress.clone();
                tokio::spawn(async move { progress.wait(goal).await })
            })
            .collect();
        let reaching = std::thread::spawn(move || (1..=2_000).for_each(|at| progress.reach(at)));
        for waiter in waiting {
            waiter.await.unwrap();
        }
        reaching.join().unwrap();
    }

    #[tokio::test]
    async fn cancelled_waiters_are_removed() {
        let progress = Progress::default();
        for goal in 1..=3 * GIVEN_UP_MAX as u64 {
            assert!(progress.wait(goal).now_or_never().is_none());
        }
        assert!(progress.waiting.lock().count <= GIVEN_UP_MAX + 1);
    }

    #[tokio::test]
    async fn cleanup_runs_rarely_when_no_waiter_is_cancelled() {
        let progress = Progress::default();
        let mut waiting = Vec::new();
        let mut clearings = std::collections::BTreeSet::new();
        for goal in 1..=10_000 {
            waiting.push(Box::pin(progress.wait(goal)));
            assert!(waiting.last_mut().unwrap().now_or_never().is_none());
            clearings.insert(progress.waiting.lock().left);
        }
        assert_eq!(progress.waiting.lock().count, 10_000);
        assert!(clearings.len() <= 3, "{clearings:?}");
    }
}
