//! Runs calls for a set time, either back to back (closed loop) or at a fixed rate (open loop).
//!
//! In an open loop, each call is timed from its scheduled start, even if it had to wait for a free worker. A slow
//! response therefore also raises the latency of every call that it delayed.

use std::future::Future;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::tally::Tally;

/// A call fails if it gets no response within this time.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The error reason of a call that timed out.
pub const NO_ANSWER: &str = "NO_ANSWER";
/// The delay after a failure, so that a node that rejects every call is not flooded.
const FAILURE_PAUSE: Duration = Duration::from_millis(10);

/// The size and duration of a run.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// The number of concurrent calls. In an open loop, this is an upper limit.
    pub in_flight: usize,
    /// The unmeasured time at the start.
    pub warm_up: Duration,
    pub measured: Duration,
    /// Calls per second for an open loop; `None` for a closed loop.
    pub rate: Option<NonZeroU32>,
    /// The maximum number of calls, including those of the warm-up.
    pub calls_max: Option<u64>,
}

impl Load {
    /// The scheduled start of a call, relative to the start of the run; `None` if the run is over. `now` is when a
    /// worker became free.
    fn begins(&self, number: u64, now: Duration) -> Option<Duration> {
        let begins = match self.rate {
            Some(rate) => Duration::from_secs_f64(number as f64 / f64::from(rate.get())),
            None => now,
        };
        let is_left = self.calls_max.is_none_or(|max| number < max);
        (is_left && begins < self.warm_up + self.measured).then_some(begins)
    }
}

/// Runs the workers and returns their results. `caller` is a factory that runs once for each worker and returns a
/// closure. The worker runs that closure to make each call, and passes it the call's number, starting at 0.
pub async fn drive<M, C, F>(load: &Load, mut caller: M) -> Tally
where
    M: FnMut(usize) -> C,
    C: FnMut(u64) -> F + Send + 'static,
    F: Future<Output = Result<(), String>> + Send + 'static,
{
    let run = Arc::new(Run {
        load: *load,
        begun: Instant::now(),
        next: AtomicU64::new(0),
        tally: Mutex::new(Tally::default()),
    });
    let mut workers = JoinSet::new();
    for worker in 0..load.in_flight {
        workers.spawn(run.clone().work(caller(worker)));
    }
    // `join_all` propagates a panic from the caller's code.
    workers.join_all().await;
    let mut tally = std::mem::take(&mut *run.tally.lock());
    tally.begin_at(load.warm_up);
    tally
}

/// The state that all workers share.
struct Run {
    load: Load,
    begun: Instant,
    next: AtomicU64,
    tally: Mutex<Tally>,
}

impl Run {
    async fn work<C, F>(self: Arc<Run>, mut call: C)
    where
        C: FnMut(u64) -> F,
        F: Future<Output = Result<(), String>>,
    {
        loop {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let Some(begins) = self.load.begins(number, self.begun.elapsed()) else {
                return;
            };
            if self.load.rate.is_some() {
                tokio::time::sleep_until(self.begun + begins).await;
            }
            let answered = tokio::time::timeout(CALL_TIMEOUT, call(number)).await;
            let answered = answered.unwrap_or_else(|_| Err(NO_ANSWER.to_owned()));
            let ended = self.begun.elapsed();
            let failed = answered.is_err();
            if begins >= self.load.warm_up {
                self.tally.lock().note(ended, ended - begins, answered);
            }
            if failed {
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn load(rate: u32) -> Load {
        Load {
            in_flight: 1,
            warm_up: Duration::ZERO,
            measured: Duration::from_secs(60),
            rate: NonZeroU32::new(rate),
            calls_max: None,
        }
    }

    #[test]
    fn open_loop_follows_its_schedule_and_closed_loop_starts_at_once() {
        let open = load(1_000);
        assert_eq!(open.begins(0, 5 * MS), Some(Duration::ZERO), "a late call keeps its scheduled start");
        assert_eq!(open.begins(250, MS), Some(250 * MS));
        assert_eq!(open.begins(60_000, MS), None, "no call starts after the end of the run");
        let closed = load(0);
        assert_eq!(closed.begins(250, MS), Some(MS));
        assert_eq!(closed.begins(0, Duration::from_secs(60)), None);
        let light = Load { calls_max: Some(2), ..closed };
        assert_eq!((light.begins(1, MS), light.begins(2, MS)), (Some(MS), None));
    }

    #[tokio::test]
    async fn slow_response_raises_the_latency_of_the_calls_that_it_delayed() {
        let five = Load { calls_max: Some(5), ..load(1_000) };
        let slow = drive(&five, |_| {
            |_| async {
                tokio::time::sleep(20 * MS).await;
                Ok(())
            }
        });
        let tally = slow.await;
        assert_eq!(tally.count(), 5);
        // The fifth call was scheduled at 4 ms, but had to wait for four slow ones.
        assert!(tally.max_ms() >= 95.0, "{}", tally.max_ms());
    }

    #[tokio::test]
    async fn failures_are_counted_by_reason_and_warm_up_calls_are_ignored() {
        let some = Load { in_flight: 4, calls_max: Some(40), ..load(0) };
        let odd = |number: u64| async move {
            match number % 2 {
                0 => Ok(()),
                _ => Err("NO_LEADER".to_owned()),
            }
        };
        let tally = drive(&some, |_| odd).await;
        assert_eq!((tally.count(), tally.errors()["NO_LEADER"]), (20, 20));
        let warm = Load { warm_up: Duration::from_secs(60), ..some };
        assert_eq!(drive(&warm, |_| odd).await.count(), 0);
    }
}
