//! Tracks a stream's progress and what it is waiting for, for the report to the registry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use reeve_database::Error;
use reeve_database::cdc::envelope;
use reeve_proto::v1::{StreamReport, StreamState};
use tokio::time::{Instant, sleep};

use super::sink::Sink;

/// A wait is reported only after this long; shorter ones are normal.
const WAIT_SHOWN_AFTER: Duration = Duration::from_secs(5);
const WAIT_DESCRIBED_EVERY: Duration = Duration::from_secs(2);
/// If a lagging stream receives nothing for this long, the report shows that the stream is waiting for PostgreSQL.
const SILENCE_SHOWN_AFTER: Duration = Duration::from_secs(15);

/// A stream's progress, shared by the stream's task and the runner. The progress is kept when the stream is paused or
/// edited.
#[derive(Clone, Default)]
pub(super) struct Progress(Arc<Mutex<Achieved>>);

#[derive(Default)]
pub(super) struct Achieved {
    pub report: StreamReport,
    /// The time of the oldest change that the sink has not stored, in microseconds since 1970.
    pub waiting_since: Option<i64>,
    /// The requested tables that are not streamed, with the reasons.
    pub not_streamed: Option<String>,
    /// The error of the last attempt to resend tables, if that attempt failed.
    pub resend_error: Option<Error>,
    /// An edit of the stream can add and remove tables. This is the number of the last edit that was announced to the
    /// sink.
    pub announced_edit: u64,
    /// When the task started, or last delivered a batch or a position.
    pub delivered: Option<Instant>,
    /// A replacement sink with new secrets, kept here until the task takes it.
    pub new_sink: Option<Sink>,
    /// Descriptions of the task's current waits, keyed by the time when each wait began.
    waits: BTreeMap<Instant, String>,
    /// An end-of-WAL LSN that the stream has not reached yet, and the time when that LSN was observed. It is cleared
    /// once the stream reaches the LSN.
    behind: Option<(u64, Instant)>,
}

/// A guard that removes a wait from the report when the wait ends or is cancelled.
struct Wait<'a>(&'a Progress, Instant);

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        self.0.lock().waits.remove(&self.1);
    }
}

impl Progress {
    pub(super) fn lock(&self) -> MutexGuard<'_, Achieved> {
        self.0.lock()
    }

    pub(super) fn position(&self) -> u64 {
        self.lock().report.position
    }

    pub(super) fn set(&self, state: StreamState, error: Option<&Error>) {
        use StreamState::AwaitingRestart;
        use StreamState::Failing;
        use StreamState::Paused;
        let mut achieved = self.lock();
        achieved.report.set_state(state);
        achieved.report.error = error.map(Error::to_string).unwrap_or_default();
        if matches!(state, Failing | Paused | AwaitingRestart) {
            achieved.waiting_since.get_or_insert_with(envelope::now);
        }
    }

    /// Runs `work`. If `work` takes longer than `WAIT_SHOWN_AFTER`, the report shows "waiting for" followed by the
    /// text that `describe` returns.
    pub(super) async fn waiting_for<T, F: Future<Output = String>>(
        &self,
        describe: impl Fn() -> F,
        work: impl Future<Output = T>,
    ) -> T {
        let wait = Wait(self, Instant::now());
        let show = async {
            sleep(WAIT_SHOWN_AFTER).await;
            loop {
                let what = describe().await;
                self.lock().waits.insert(wait.1, format!("waiting for {what}"));
                sleep(WAIT_DESCRIBED_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            done = work => done,
            done = show => done,
        }
    }
}

impl Achieved {
    /// Whether a table's resend has failed permanently. The other tables continue, but that table needs an operator.
    pub(super) fn is_resend_stuck(&self) -> bool {
        self.resend_error.as_ref().is_some_and(Error::is_permanent)
    }

    /// Updates the report's lag and errors, and returns the report. `end` is the end of the WAL.
    pub(super) fn measure(&mut self, end: Option<u64>) -> StreamReport {
        let (position, now) = (self.report.position, Instant::now());
        self.behind = self.behind.filter(|(end, _)| position < *end);
        if let Some(end) = end.filter(|_| position > 0) {
            self.report.lag_bytes = end.saturating_sub(position);
            self.behind = self.behind.or((position < end).then_some((end, now)));
        }
        let wait = self.waits.first_key_value();
        let began = [wait.map(|(since, _)| *since), self.behind.map(|(_, since)| since)];
        let waited = began.into_iter().flatten().map(|since| (now - since).as_secs());
        let lacked = self.waiting_since.map_or(0, |since| envelope::now() - since) / 1_000_000;
        self.report.lag_seconds = waited.fold(u64::try_from(lacked).unwrap_or_default(), u64::max);

        let quiet_since = self.behind.map(|(_, since)| since.max(self.delivered.unwrap_or(since)));
        let is_running = matches!(self.report.state(), StreamState::Streaming | StreamState::Pending)
            && self.report.resending.is_empty();
        self.report.waiting = match wait {
            Some((_, what)) => what.clone(),
            None if is_running && quiet_since.is_some_and(|since| now - since >= SILENCE_SHOWN_AFTER) => {
                "waiting for PostgreSQL to decode its WAL, which may hold a large transaction".to_owned()
            }
            None => String::new(),
        };

        let problems = [
            Some(self.report.error.clone()).filter(|error| !error.is_empty()),
            (self.resend_error.as_ref()).map(|error| format!("cannot send a table again: {error}")),
            (self.not_streamed.as_ref()).map(|tables| format!("not streamed: {tables}")),
        ];
        StreamReport {
            state: if self.is_resend_stuck() { StreamState::Failing.into() } else { self.report.state },
            error: problems.into_iter().flatten().collect::<Vec<_>>().join("; "),
            ..self.report.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lag_grows_during_a_long_wait_or_while_the_position_is_behind_the_wal() {
        let progress = Progress::default();
        let measure = |end: u64| {
            let report = progress.lock().measure(Some(end));
            (report.lag_seconds, report.waiting)
        };
        let work = async {
            sleep(Duration::from_secs(4)).await;
            assert_eq!(measure(9), (0, String::new()));
            sleep(Duration::from_secs(36)).await;
            assert_eq!(measure(9), (40, "waiting for a lock".to_owned()));
        };
        progress.waiting_for(|| async { "a lock".to_owned() }, work).await;
        assert_eq!(measure(9), (0, String::new()));

        progress.set(StreamState::Streaming, None);
        progress.lock().report.position = 5;
        assert_eq!(measure(9).0, 0);
        sleep(Duration::from_secs(20)).await;
        let (lag, waiting) = measure(12);
        assert!(lag == 20 && waiting.contains("to decode"), "{lag} {waiting}");
        progress.lock().report.position = 12;
        assert_eq!(measure(12), (0, String::new()));
    }
}
