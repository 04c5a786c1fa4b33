//! Runs one job for each of many tenants, a few at a time, and stops at a fatal failure or at Ctrl-C.
//!
//! Work that must continue without this process belongs in the registry instead, as rollouts and drains do.

use std::fmt;
use std::time::Duration;

use futures::future::{LocalBoxFuture, pending, ready};
use futures::stream::{FuturesUnordered, StreamExt};

use crate::failure::{Exit, Failure};
use crate::signals::Signals;

const REDRAW_EVERY: Duration = Duration::from_millis(250);

pub(crate) struct Driver {
    at_once: usize,
    interrupt: LocalBoxFuture<'static, ()>,
    /// Whether the running jobs may finish after an interrupt.
    drains: bool,
}

pub(crate) enum Event<T> {
    /// The job with this index has ended.
    Ended(usize, T),
    /// A signal has arrived. No further job starts.
    Interrupted,
    /// It is time to show the progress of the running jobs.
    Redraw,
}

/// How many jobs have ended. It is shown as `[3/8]`.
#[derive(Clone, Copy)]
pub(crate) struct Progress {
    pub ended: usize,
    pub total: usize,
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}/{}]", self.ended, self.total)
    }
}

impl Driver {
    /// A driver that catches no signal. `at_once` must be at least 1.
    pub(crate) fn new(at_once: usize) -> Driver {
        Driver { at_once, interrupt: Box::pin(pending()), drains: false }
    }

    /// Drops the running jobs at a signal. This suits jobs that only wait for the registry's operations.
    pub(crate) fn abandon_on(self, mut signals: Signals) -> Driver {
        Driver { interrupt: Box::pin(async move { drop(signals.next().await) }), ..self }
    }

    /// Waits for the running jobs after a signal. This suits jobs that catch the signal too.
    pub(crate) fn drain_on(self, signals: Signals) -> Driver {
        Driver { drains: true, ..self.abandon_on(signals) }
    }

    /// Starts the jobs in order, and passes each event to `report`.
    ///
    /// A job's own failure is part of its outcome, and the other jobs go on. If `report` fails, the running jobs are
    /// dropped, and that failure is returned. The run also fails if a signal keeps a job from ending.
    pub(crate) async fn run<T>(
        mut self,
        jobs: impl ExactSizeIterator<Item = impl Future<Output = T>>,
        mut report: impl FnMut(Event<T>, Progress) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut progress = Progress { ended: 0, total: jobs.len() };
        let mut waiting = jobs.enumerate();
        let mut running: FuturesUnordered<LocalBoxFuture<'_, (usize, T)>> = FuturesUnordered::new();
        let (mut redraw, mut is_interrupted) = (tokio::time::interval(REDRAW_EVERY), false);
        while progress.ended < progress.total {
            if is_interrupted && (running.is_empty() || !self.drains) {
                let why = if running.is_empty() { "" } else { "operations that have started continue" };
                return Err(Failure::new(Exit::Interrupted, "interrupted", why));
            }
            let may_start =
                !is_interrupted && running.len() < self.at_once.min(progress.total - progress.ended);
            // In this order, a signal or a fatal failure is noticed before another job starts.
            let event = tokio::select! {
                biased;
                () = &mut self.interrupt, if !is_interrupted => {
                    is_interrupted = true;
                    Event::Interrupted
                }
                Some((at, outcome)) = running.next() => {
                    progress.ended += 1;
                    Event::Ended(at, outcome)
                }
                () = ready(()), if may_start => {
                    if let Some((at, job)) = waiting.next() {
                        running.push(Box::pin(async move { (at, job.await) }));
                    }
                    continue;
                }
                _ = redraw.tick() => Event::Redraw,
            };
            report(event, progress)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::pin::pin;

    use futures::FutureExt;
    use futures::channel::oneshot;

    use super::*;

    /// Runs `total` jobs, two at a time, and returns what happened in order. In `script`, a digit lets that job end,
    /// `!` sends a signal, and `.` lets the driver work. The job `fatal` stops the run.
    fn story(total: usize, script: &str, drains: bool, fatal: Option<usize>) -> String {
        let log = &RefCell::new(Vec::new());
        let channels = (0..=total).map(|_| oneshot::channel::<()>());
        let (mut senders, mut receivers): (Vec<_>, Vec<_>) =
            channels.map(|(to, from)| (Some(to), from)).unzip();
        let interrupt = Box::pin(receivers.pop().unwrap().map(drop));
        let jobs = receivers.into_iter().enumerate().map(|(at, end)| async move {
            log.borrow_mut().push(format!("start {at}"));
            end.await.unwrap();
            at
        });
        let mut run = pin!(Driver { at_once: 2, interrupt, drains }.run(jobs, |event, progress| {
            match event {
                Event::Ended(at, _) if fatal == Some(at) => return Err(Failure::error("fatal", "")),
                Event::Ended(at, outcome) => {
                    assert_eq!(at, outcome);
                    log.borrow_mut().push(format!("end {at} {progress}"));
                }
                Event::Interrupted => log.borrow_mut().push("signal".to_owned()),
                Event::Redraw => {}
            }
            Ok(())
        }));
        let mut ended = None;
        for action in script.chars() {
            match action {
                '.' => ended = run.as_mut().now_or_never(),
                _ => {
                    let at = action.to_digit(10).map_or(total, |at| at as usize);
                    senders[at].take().unwrap().send(()).unwrap();
                }
            }
        }
        let exit = ended.expect("the run must end").map_or_else(|failure| failure.exit, |()| Exit::Ok);
        format!("{} => {exit:?}", log.take().join(", "))
    }

    #[tokio::test]
    async fn jobs_run_two_at_a_time_until_all_end_or_the_run_is_stopped() {
        for (total, script, drains, fatal, expected) in [
            (0, ".", false, None, " => Ok"),
            (
                3,
                ".1.2.0.",
                false,
                None,
                "start 0, start 1, end 1 [1/3], start 2, end 2 [2/3], end 0 [3/3] => Ok",
            ),
            (3, ".1.", false, Some(1), "start 0, start 1 => Error"),
            (3, ".!.", false, None, "start 0, start 1, signal => Interrupted"),
            (3, ".1!.0.", true, None, "start 0, start 1, signal, end 1 [1/3], end 0 [2/3] => Interrupted"),
            (3, ".!.1.", true, Some(1), "start 0, start 1, signal => Error"),
            (2, ".!.1.0.", true, None, "start 0, start 1, signal, end 1 [1/2], end 0 [2/2] => Ok"),
            (2, "!.", true, None, "signal => Interrupted"),
        ] {
            assert_eq!(story(total, script, drains, fatal), expected, "{script}");
        }
    }

    #[tokio::test]
    async fn progress_is_redrawn_while_no_job_ends() {
        let mut redraws = 0;
        let run = Driver::new(1).run([pending::<()>()].into_iter(), |event, _| {
            redraws += usize::from(matches!(event, Event::Redraw));
            if redraws < 2 { Ok(()) } else { Err(Failure::error("redrawn twice", "")) }
        });
        assert_eq!(run.await.unwrap_err().what, "redrawn twice");
    }
}
