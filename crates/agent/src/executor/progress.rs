//! The progress of long steps, which heartbeats carry and which extends a step's deadline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_proto::v1::{StepKey, StepProgress};
use tokio::time::Instant;

/// The progress of one attempt. Cheap to clone.
#[derive(Clone, Default)]
pub struct Progress(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    reported: StepProgress,
    moved: Option<Instant>,
}

impl Progress {
    /// Starts a phase at 0. `total` is 0 if it is not known.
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

    /// Extends the deadline for work that has no measure, such as an index build.
    pub fn keep_alive(&self) {
        self.0.lock().moved = Some(Instant::now());
    }

    /// Says what the step is doing or waiting for. Never tenant data.
    pub fn note(&self, note: &str) {
        note.clone_into(&mut self.0.lock().reported.note);
    }

    pub(crate) fn set_transfer_port(&self, port: u16) {
        self.0.lock().reported.transfer_port = port.into();
    }

    /// Returns once nothing has moved for `limit`, counted from `since` at the earliest.
    pub(super) async fn stalled(&self, since: Instant, limit: Duration) {
        loop {
            let deadline = self.0.lock().moved.map_or(since, |moved| moved.max(since)) + limit;
            if Instant::now() >= deadline {
                return;
            }
            tokio::time::sleep_until(deadline).await;
        }
    }
}

type AttemptId = (String, u32, u32, i32);

fn id_of(key: &StepKey) -> AttemptId {
    (key.operation_id.clone(), key.step, key.attempt, key.direction)
}

/// The attempts that heartbeats list.
#[derive(Default)]
pub struct ProgressBoard(Mutex<BTreeMap<AttemptId, Progress>>);

impl ProgressBoard {
    pub fn add(&self, key: &StepKey) {
        let mut attempts = self.0.lock();
        attempts.entry(id_of(key)).or_default().0.lock().reported.key = Some(key.clone());
    }

    pub fn remove(&self, key: &StepKey) {
        self.0.lock().remove(&id_of(key));
    }

    pub fn list(&self) -> Vec<StepProgress> {
        let attempts = self.0.lock();
        attempts
            .values()
            .map(|one| one.0.lock().reported.clone())
            .collect()
    }

    /// An attempt that was not added gets a handle that is not reported.
    pub(super) fn of(&self, key: &StepKey) -> Progress {
        self.0.lock().get(&id_of(key)).cloned().unwrap_or_default()
    }
}
