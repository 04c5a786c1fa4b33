//! Deduplicates requests. The result for each request id is kept for one day, measured by the timestamps of log
//! entries.

mod index;
mod rows;
mod stored;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::digest::Hash;
use crate::ids::{RequestId, Revision, Stamp};
use crate::machine::command::Answer;
use crate::machine::refusal::Refusal;
use index::{ByOwner, ByTime, LookupKey};
pub(crate) use rows::{AnswerRow, RequestsBuilder};

/// How long a result is saved.
pub const REMEMBER_MS: u64 = 24 * 3_600_000;
/// The maximum number of saved results for one principal.
pub const PER_PRINCIPAL_MAX: u32 = 100_000;
/// The maximum number of saved results in the cluster.
pub const ALL_MAX: usize = 1_000_000;
/// One command drops at most this many expired results, which bounds the work per command.
const SWEEP_MAX: usize = 64;

/// A request's id, and the hash of its content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Key {
    pub id: RequestId,
    #[serde(deserialize_with = "serde_bytes::deserialize")]
    pub hash: Hash,
}

/// The saved result of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedResult {
    pub hash: Hash,
    /// A refusal is boxed, because it is rare and larger than an answer.
    pub outcome: Result<Answer, Box<Refusal>>,
    pub revision: Revision,
}

/// A saved result, with its principal and its time.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RequestRecord {
    principal: Arc<str>,
    id: RequestId,
    at: Stamp,
    remembered: SavedResult,
}

/// The table of saved results. Both indexes are copy-on-write trees, so each change copies the neighbours of the
/// changed element. To make that copying cheap, the indexes hold pointers to shared records.
#[derive(Clone, Debug, Default)]
pub struct Requests {
    answers: OrdSet<ByOwner>,
    by_time: OrdSet<ByTime>,
    counts: OrdMap<Arc<str>, u32>,
}

/// Compares the full records, because the indexes' own equality compares only keys.
impl PartialEq for Requests {
    fn eq(&self, other: &Requests) -> bool {
        let same = |(one, other): (&ByOwner, &ByOwner)| Arc::ptr_eq(&one.0, &other.0) || one.0 == other.0;
        self.len() == other.len()
            && self.counts == other.counts
            && self.answers.iter().zip(&other.answers).all(same)
    }
}

impl Eq for Requests {}

impl Requests {
    /// The saved result of this request, if there is one. A different request with the same id is refused.
    pub fn recall(&self, principal: &str, key: &Key) -> Option<Result<&SavedResult, Refusal>> {
        let (principal, _) = self.counts.get_key_value(principal)?;
        let lookup_key: &dyn LookupKey = &(&**principal, key.id.as_str());
        let known = &self.answers.get(lookup_key)?.0.remembered;
        Some(if known.hash == key.hash { Ok(known) } else { Err(Refusal::RequestIdReused) })
    }

    /// Whether this principal has requested a change within about a day.
    pub fn has_any(&self, principal: &str) -> bool {
        self.counts.contains_key(principal)
    }

    /// Refuses a new request if the table is full. Results are never evicted early.
    pub fn check_capacity(&self, principal: &str) -> Result<(), Refusal> {
        let held = self.counts.get(principal).copied().unwrap_or(0);
        if held >= PER_PRINCIPAL_MAX || self.answers.len() >= ALL_MAX {
            return Err(Refusal::TooManyRequestsRemembered);
        }
        Ok(())
    }

    /// Saves a result.
    pub fn remember(&mut self, at: Stamp, principal: &str, key: &Key, remembered: SavedResult) {
        let answered = Arc::new(RequestRecord {
            principal: count(&mut self.counts, principal),
            id: key.id.clone(),
            at,
            remembered,
        });
        self.by_time.insert(ByTime(answered.clone()));
        self.answers.insert(ByOwner(answered));
    }

    /// Drops results that are older than a day, a few at a time.
    pub fn sweep(&mut self, now: Stamp) {
        for _ in 0..SWEEP_MAX {
            let Some(ByTime(oldest)) = self.by_time.get_min().cloned() else {
                return;
            };
            if now.millis_since(oldest.at) < REMEMBER_MS {
                return;
            }
            let left = self.counts.get(&oldest.principal).map_or(0, |held| held - 1);
            if left == 0 {
                self.counts.remove(&oldest.principal);
            } else {
                self.counts.insert(oldest.principal.clone(), left);
            }
            self.by_time.remove(&ByTime(oldest.clone()));
            self.answers.remove(&ByOwner(oldest));
        }
    }

    /// The number of saved results.
    pub fn len(&self) -> usize {
        self.answers.len()
    }

    /// Whether there are no saved results.
    pub fn is_empty(&self) -> bool {
        self.answers.is_empty()
    }
}

/// Counts one more result for a principal. Returns the principal's name as an `Arc` that all of its results share.
fn count(counts: &mut OrdMap<Arc<str>, u32>, principal: &str) -> Arc<str> {
    if let Some((known, held)) = counts.get_key_value_mut(principal) {
        *held += 1;
        return known.clone();
    }
    let new: Arc<str> = principal.into();
    counts.insert(new.clone(), 1);
    new
}
