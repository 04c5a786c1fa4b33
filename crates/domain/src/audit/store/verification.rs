//! The schedule on which the leader verifies the audit stores, and the results of verification.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::audit::checkpoint::Lock;
use crate::backup::DAY_MS;
use crate::digest::{self, Hash};
use crate::ids::Stamp;
use crate::machine::operation::clip_line;
use crate::machine::state::State;
use crate::values::Name;

pub(super) const EVERY_MS: std::ops::RangeInclusive<u64> = 1_000..=90 * DAY_MS;
/// The longest wait before the next verification if the last one failed or found a problem. The wait is short so that
/// the alert resolves soon after a repair.
const RETRY_MS: u64 = 3_600_000;

/// The settings and the latest results of verification.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Verification {
    /// The interval between verifications. `None` means one day.
    pub every_ms: Option<u64>,
    /// When the last attempt ended.
    pub attempted: Option<Stamp>,
    /// When all stores were last read in full.
    pub completed: Option<Stamp>,
    /// Why the last attempt could not read all stores.
    pub error: Option<String>,
    pub problems: Option<Problems>,
    /// The digest of the problems that an admin has accepted. Any other set of problems raises the alert again.
    pub accepted: Option<Hash>,
    /// Each store's last known Object Lock status.
    pub locks: OrdMap<Name, Lock>,
}

/// The missing or changed data that one verification found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Problems {
    pub count: u32,
    pub first: String,
    /// The hash of all the problems' descriptions.
    pub digest: Hash,
}

/// The result of one attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Attempt {
    /// The problems in the stores that could be read.
    pub problems: Option<Problems>,
    /// Why a store could not be read.
    pub error: Option<String>,
    pub locks: OrdMap<Name, Lock>,
}

impl Problems {
    /// Returns `None` if `details` is empty.
    pub fn of(details: &[String]) -> Option<Problems> {
        Some(Problems {
            count: u32::try_from(details.len()).unwrap_or(u32::MAX),
            first: clip_line(details.first()?),
            digest: digest::of(details),
        })
    }

    /// Describes the problems in one line.
    pub fn summary(&self) -> String {
        match self.count {
            1 => self.first.clone(),
            count => format!("{count} problems, the first: {}", self.first),
        }
    }
}

impl Verification {
    pub fn is_empty(&self) -> bool {
        *self == Verification::default()
    }

    /// The time between two verifications.
    pub fn interval_ms(&self) -> u64 {
        self.every_ms.unwrap_or(DAY_MS)
    }

    /// The problems that no admin has accepted.
    pub fn open_problems(&self) -> Option<&Problems> {
        self.problems.as_ref().filter(|problems| Some(problems.digest) != self.accepted)
    }

    pub(super) fn record(&mut self, attempt: Attempt, at: Stamp) {
        // If the attempt could not read every store, keep the known problems, because they may be in an unread store.
        if attempt.error.is_none() || self.problems.is_none() {
            self.problems = attempt.problems;
        }
        if attempt.error.is_none() {
            self.completed = Some(at);
        }
        if self.problems.is_none() {
            self.accepted = None;
        }
        self.attempted = Some(at);
        self.error = attempt.error.as_deref().map(clip_line);
        self.locks.extend(attempt.locks);
    }
}

impl Attempt {
    pub(super) fn summary(&self) -> String {
        let problems = self.problems.as_ref().map(Problems::summary);
        let error = self.error.as_ref().map(|error| format!("not checked: {}", clip_line(error)));
        let parts: Vec<String> = problems.into_iter().chain(error).collect();
        if parts.is_empty() { "intact".to_owned() } else { parts.join("; ") }
    }
}

/// Whether the leader should verify the stores now.
pub fn is_due(state: &State, now: Stamp) -> bool {
    let known = &state.audit_verification;
    let pause_ms = match known.error.is_some() || known.open_problems().is_some() {
        true => known.interval_ms().min(RETRY_MS),
        false => known.interval_ms(),
    };
    waited_ms(state, now).is_some_and(|ms| ms >= pause_ms)
}

/// Why the audit stores count as unverified: the last verification failed, or no verification has finished for two
/// intervals. Lost or changed records would go unnoticed in either case.
pub fn unverified(state: &State, now: Stamp) -> Option<String> {
    let known = &state.audit_verification;
    let is_late = waited_ms(state, now).is_some_and(|ms| ms >= 2 * known.interval_ms().max(RETRY_MS));
    let late = is_late.then(|| "the leader has not finished verifying the audit stores".to_owned());
    known.error.clone().or(late)
}

/// The time since the last attempt. Before the first attempt, it is the time since the first backup store was added.
/// Returns `None` until the first checkpoint has been written.
fn waited_ms(state: &State, now: Stamp) -> Option<u64> {
    state.checkpoints.last.as_ref()?;
    let added = || state.backup_stores.values().map(|store| store.added).min();
    Some(now.millis_since(state.audit_verification.attempted.or_else(added)?))
}
