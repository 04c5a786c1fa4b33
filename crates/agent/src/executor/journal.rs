//! Saves the outcome of each attempt at a step before the agent reports that outcome. If the registry orders the same
//! attempt again, it gets the same report.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;
use prost::Message;
use reeve_host::disk;
use reeve_proto::v1::step_key::Direction;
use reeve_proto::v1::{StepKey, StepReport};
use serde::{Deserialize, Serialize};

/// Stores the outcomes of recent steps, in case the registry sends an order again.
pub struct Journal {
    folder: PathBuf,
    held: Mutex<BTreeMap<String, Vec<JournalEntry>>>,
}

/// One stored outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct JournalEntry {
    step: u32,
    attempt: u32,
    direction: i32,
    epoch: u64,
    outcome: i32,
    proof: Vec<String>,
    error: String,
    code: String,
    schema_version: u32,
    schema_checksum: String,
    /// An encoded `StepReport` that holds only the step's result.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    result: Vec<u8>,
}

/// The maximum number of operations in the journal. The oldest files are deleted first.
const OPERATIONS_MAX: usize = 2_000;

impl Journal {
    /// Opens the journal in the agent's data folder.
    pub fn open(folder: &Path) -> io::Result<Journal> {
        let folder = folder.join("journal");
        fs::create_dir_all(&folder)?;
        let mut held = BTreeMap::new();
        for entry in fs::read_dir(&folder)? {
            let path = entry?.path();
            let Some(operation) = path
                .file_name()
                .and_then(|n| n.to_str())
                .and_then(|n| n.strip_suffix(".json"))
                .filter(|n| reeve_domain::OperationId::parse(n).is_ok())
            else {
                continue;
            };
            // If a step's outcome is lost, the step runs again, which is safe.
            if let Some(outcomes) = disk::read_state(&path, None)? {
                held.insert(operation.to_owned(), outcomes);
            }
        }
        Ok(Journal { folder, held: Mutex::new(held) })
    }

    /// The report of this exact attempt, if it has run.
    pub fn recall(&self, key: &StepKey) -> Option<StepReport> {
        let held = disk::lock(&self.held);
        let recorded = held.get(&key.operation_id)?.iter().find(|r| r.is(key))?;
        Some(recorded.report(key))
    }

    /// If an earlier attempt at this step failed, returns the error of the most recent failure.
    pub fn failed_before(&self, key: &StepKey) -> Option<String> {
        let is_earlier = |r: &&JournalEntry| {
            (r.step, r.direction) == (key.step, key.direction)
                && r.attempt < key.attempt
                && !r.error.is_empty()
        };
        let held = disk::lock(&self.held);
        let tries = held.get(&key.operation_id)?.iter();
        let last = tries.filter(is_earlier).max_by_key(|r| r.attempt)?;
        Some(format!("attempt {} failed: {}", last.attempt, last.error))
    }

    /// Whether a step of the operation was undone in this epoch or a later one.
    ///
    /// An undo in an older epoch does not count. In the meantime, the registry may have been restored from a snapshot
    /// that predates the undo. The restored registry then runs the operation forwards again.
    pub fn has_begun_undo(&self, operation: &str, epoch: u64) -> bool {
        let back = |t: &JournalEntry| t.direction == Direction::Undo as i32 && t.epoch >= epoch;
        disk::lock(&self.held).get(operation).is_some_and(|tries| tries.iter().any(back))
    }

    /// Records an outcome. It is on disk when this returns.
    pub fn record(&self, report: &StepReport) -> io::Result<()> {
        let Some(key) = &report.key else {
            return Err(io::Error::other("a report needs a key"));
        };
        // Validate the id, because it is used as a file name.
        reeve_domain::OperationId::parse(&key.operation_id).map_err(io::Error::other)?;
        let mut held = disk::lock(&self.held);
        let mut recorded = held.get(&key.operation_id).cloned().unwrap_or_default();
        recorded.retain(|r| !r.is(key));
        recorded.push(JournalEntry::of(key, report));
        let path = self.folder.join(format!("{}.json", key.operation_id));
        disk::write_durably(&path, &serde_json::to_vec(&recorded)?)?;
        held.insert(key.operation_id.clone(), recorded);
        if held.len() > OPERATIONS_MAX {
            self.drop_oldest(&mut held)?;
        }
        Ok(())
    }

    fn drop_oldest(&self, held: &mut BTreeMap<String, Vec<JournalEntry>>) -> io::Result<()> {
        let mut files = Vec::new();
        for operation in held.keys() {
            let path = self.folder.join(format!("{operation}.json"));
            let modified = fs::metadata(&path).and_then(|file| file.modified()).ok();
            files.push((modified, path, operation.clone()));
        }
        files.sort();
        for (modified, path, operation) in files.iter().take(OPERATIONS_MAX / 10) {
            if modified.is_some() {
                fs::remove_file(path)?;
            }
            held.remove(operation);
        }
        Ok(())
    }
}

impl JournalEntry {
    fn is(&self, key: &StepKey) -> bool {
        (self.step, self.attempt, self.direction) == (key.step, key.attempt, key.direction)
    }

    fn of(key: &StepKey, report: &StepReport) -> JournalEntry {
        JournalEntry {
            step: key.step,
            attempt: key.attempt,
            direction: key.direction,
            epoch: report.epoch,
            outcome: report.outcome,
            proof: report.proof.clone(),
            error: report.error.clone(),
            code: report.code.clone(),
            schema_version: report.schema_version,
            schema_checksum: report.schema_checksum.clone(),
            result: StepReport { result: report.result.clone(), ..Default::default() }.encode_to_vec(),
        }
    }

    fn report(&self, key: &StepKey) -> StepReport {
        StepReport {
            key: Some(key.clone()),
            outcome: self.outcome,
            proof: self.proof.clone(),
            error: self.error.clone(),
            code: self.code.clone(),
            schema_version: self.schema_version,
            schema_checksum: self.schema_checksum.clone(),
            epoch: self.epoch,
            result: StepReport::decode(self.result.as_slice()).ok().and_then(|kept| kept.result),
        }
    }
}

#[cfg(test)]
mod tests {
    use reeve_proto::v1::step_report::Outcome;

    use super::*;

    fn report(operation: &str, attempt: u32, proof: &str) -> StepReport {
        StepReport {
            key: Some(StepKey { operation_id: operation.into(), step: 1, attempt, direction: 1 }),
            outcome: Outcome::Done as i32,
            proof: vec![proof.into()],
            epoch: 4,
            ..Default::default()
        }
    }

    #[test]
    fn an_outcome_is_recalled_after_a_restart_only_for_the_same_attempt() {
        let folder = tempfile::tempdir().unwrap();
        let first = report("op_0000000000000001", 1, "made");
        Journal::open(folder.path()).unwrap().record(&first).unwrap();
        let journal = Journal::open(folder.path()).unwrap();
        assert_eq!(journal.recall(first.key.as_ref().unwrap()), Some(first.clone()));
        let other = StepKey { attempt: 2, ..first.key.clone().unwrap() };
        assert_eq!(journal.recall(&other), None);
        let undo = StepKey { direction: 2, ..first.key.clone().unwrap() };
        assert_eq!(journal.recall(&undo), None);
    }

    #[test]
    fn the_error_of_the_last_failed_attempt_is_reported() {
        let folder = tempfile::tempdir().unwrap();
        let journal = Journal::open(folder.path()).unwrap();
        let at = |attempt| report("op_0000000000000001", attempt, "x");
        for (attempt, error) in [(1, "no room"), (2, "no seat"), (4, "")] {
            let error = error.to_owned();
            journal.record(&StepReport { error, ..at(attempt) }).unwrap();
        }
        let fifth = at(5).key.unwrap();
        let message = journal.failed_before(&fifth);
        assert_eq!(message.as_deref(), Some("attempt 2 failed: no seat"));
        let (first, mut other, mut back) = (at(1).key.unwrap(), fifth.clone(), fifth);
        (other.step, back.direction) = (2, 2);
        for key in [first, other, back] {
            assert_eq!(journal.failed_before(&key), None, "{key:?}");
        }
    }

    #[test]
    fn an_operation_id_cannot_point_outside_the_journal() {
        let folder = tempfile::tempdir().unwrap();
        let journal = Journal::open(folder.path()).unwrap();
        assert!(journal.record(&report("../fence", 1, "x")).is_err());
        assert!(journal.record(&StepReport::default()).is_err());
    }
}
