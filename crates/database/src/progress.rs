//! Tracks the progress of a long-running step of an operation. The agent's heartbeats report the progress. Whenever
//! the step makes progress, its deadline is extended.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_proto::v1::{MoveProgress, StepKey, StepProgress};
use tokio::time::Instant;

/// A move's lag is reported for this long after it was measured.
const LAG_VALID_FOR: Duration = Duration::from_secs(5);

/// The progress of one attempt. Cheap to clone.
#[derive(Clone, Default)]
pub struct Progress(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    reported: StepProgress,
    moved: Option<Instant>,
    lag_measured: Option<Instant>,
}

impl Progress {
    /// Starts a new phase, and resets the amount of work done to 0. Pass 0 as `total` if the total is not known.
    pub fn begin(&self, note: &str, total: u64, unit: &str) {
        let mut state = self.0.lock();
        let reported = &mut state.reported;
        (reported.done, reported.total) = (0, total);
        (reported.note, reported.unit) = (note.to_owned(), unit.to_owned());
        state.moved = Some(Instant::now());
    }

    pub fn advance(&self, by: u64) {
        self.0.lock().reported.done += by;
        self.keep_alive();
    }

    /// Extends the deadline during work whose progress cannot be measured, such as an index build.
    pub fn keep_alive(&self) {
        self.0.lock().moved = Some(Instant::now());
    }

    /// Sets a note on what the step is doing or waiting for. The note must not contain tenant data.
    pub fn note(&self, note: &str) {
        note.clone_into(&mut self.0.lock().reported.note);
    }

    /// Sets the progress details of a move, without extending the deadline.
    pub fn set_move(&self, progress: MoveProgress) {
        let mut state = self.0.lock();
        state.reported.move_progress = Some(progress);
        state.lag_measured = Some(Instant::now());
    }

    /// Sets the key that identifies this attempt in progress reports.
    pub fn set_key(&self, key: &StepKey) {
        self.0.lock().reported.key = Some(key.clone());
    }

    /// The progress to send in a heartbeat.
    pub fn report(&self) -> StepProgress {
        let state = self.0.lock();
        let mut reported = state.reported.clone();
        if let Some(progress) = &mut reported.move_progress
            && state.lag_measured.is_some_and(|at| at.elapsed() > LAG_VALID_FOR)
        {
            (progress.lag_bytes, progress.lag_ms, progress.remaining_ms) = (None, None, None);
        }
        reported
    }

    /// Sets the port on which the step waits for its client. 0 means that there is no such port.
    pub fn set_transfer_port(&self, port: u16) {
        self.0.lock().reported.transfer_port = port.into();
    }

    /// Returns once there has been no progress for `limit`. Time before `since` does not count.
    pub async fn stalled(&self, since: Instant, limit: Duration) {
        loop {
            let deadline = self.0.lock().moved.map_or(since, |moved| moved.max(since)) + limit;
            if Instant::now() >= deadline {
                return;
            }
            tokio::time::sleep_until(deadline).await;
        }
    }
}
