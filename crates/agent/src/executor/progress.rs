//! Tracks the progress of running attempts, so that the agent can report it in heartbeats.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use reeve_database::progress::Progress;
use reeve_proto::v1::{StepKey, StepProgress};

type AttemptId = (String, u32, u32, i32);

fn id_of(key: &StepKey) -> AttemptId {
    (key.operation_id.clone(), key.step, key.attempt, key.direction)
}

/// The progress of each attempt that the agent reports in its heartbeats.
#[derive(Default)]
pub struct ProgressBoard(Mutex<BTreeMap<AttemptId, Progress>>);

impl ProgressBoard {
    pub fn add(&self, key: &StepKey) {
        let mut attempts = self.0.lock();
        attempts.entry(id_of(key)).or_default().set_key(key);
    }

    pub fn remove(&self, key: &StepKey) {
        self.0.lock().remove(&id_of(key));
    }

    pub fn list(&self) -> Vec<StepProgress> {
        let attempts = self.0.lock();
        attempts.values().map(Progress::report).collect()
    }

    /// The attempt's progress handle. If the attempt was not added, its progress is not reported.
    pub(super) fn of(&self, key: &StepKey) -> Progress {
        self.0.lock().get(&id_of(key)).cloned().unwrap_or_default()
    }
}
