//! Verifies an audit store without the registry: its checkpoints, and all records that they cover.

mod checkpoints;
mod members;
mod shards;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use reeve_domain::Stamp;
use reeve_storage::store::{Store, StoreError};
use serde::Serialize;

use crate::checkpoint::{Hex, Signed};
use crate::objects;

/// What the auditor knows independently of the store.
#[derive(Clone, Debug, Default)]
pub struct Trust {
    /// The keys that may have signed checkpoints. If empty, any key is accepted.
    pub keys: Vec<Hex>,
    /// The auditor's own copy of an earlier checkpoint.
    pub checkpoint: Option<Signed>,
    /// The checkpoints whose forks and gaps have been explained.
    pub accepted: BTreeSet<u64>,
    /// Records younger than this must not have expired.
    pub retention_days: u32,
    /// The members whose records are verified. `None` means all. An auditor who lacks some regional stores leaves out
    /// the members that write to them.
    pub members: Option<BTreeSet<String>>,
}

/// The result. The store is intact if there are no problems.
#[derive(Debug, Default)]
pub struct Report {
    pub checkpoints: u64,
    pub newest: Option<Signed>,
    /// The registry's records that were verified.
    pub records: u64,
    pub segments: u64,
    /// PostgreSQL's records that were verified.
    pub database_records: u64,
    pub problems: Vec<Problem>,
    /// The forks and gaps that [`Trust::accepted`] names.
    pub accepted: Vec<Problem>,
    pub not_checked: Vec<String>,
    /// Restores and expiries.
    pub notes: Vec<String>,
}

/// A failed check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    pub kind: Kind,
    /// The checkpoint that reveals it, or 0.
    pub checkpoint: u64,
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The history differs from the auditor's checkpoint.
    Rewritten,
    /// The history ends before the auditor's checkpoint.
    CutOff,
    /// A key that the auditor did not name signed a checkpoint.
    UnknownKey,
    Altered,
    Missing,
    ExpiredEarly,
    /// A shard does not continue from the checkpoint before.
    Fork,
    /// A member's chain skips segments.
    Gap,
}

impl Trust {
    /// Whether this key may have signed a checkpoint.
    pub fn allows(&self, key: Hex) -> bool {
        self.keys.is_empty() || self.keys.contains(&key)
    }

    /// Describes what cannot be checked because the auditor gave no key or no checkpoint.
    pub fn not_checked(&self) -> Vec<String> {
        let key = self.keys.is_empty().then(|| "that the fleet's key signed it (no --public-key)".to_owned());
        let history = match &self.checkpoint {
            None => {
                "that it was not rewritten from its start, forked or cut off (no --checkpoint)".to_owned()
            }
            Some(own) => format!(
                "that what came after your checkpoint {} was not rewritten or cut off",
                own.checkpoint.number
            ),
        };
        key.into_iter().chain([history]).collect()
    }
}

impl Report {
    fn add(&mut self, kind: Kind, checkpoint: u64, detail: String) {
        self.problems.push(Problem { kind, checkpoint, detail });
    }
}

/// Verifies several stores as one, for a fleet that has regional stores or has changed its store. An error means that
/// reading failed; findings are in the report.
pub async fn stores(stores: &[Store], trust: &Trust, now: Stamp) -> Result<Report, StoreError> {
    let mut report = Report { not_checked: trust.not_checked(), ..Report::default() };
    let history = checkpoints::verify(stores, trust, now, &mut report).await?;
    shards::verify(stores, &history, &mut report).await?;
    members::verify(stores, &history, trust, &mut report).await?;
    // If a folder was unmounted meanwhile, report that as an error instead of as missing objects.
    for store in stores {
        store.check_in_place().await?;
    }
    report.problems.sort_by_key(|problem| (problem.kind, problem.checkpoint));
    let is_accepted = |problem: &Problem| {
        matches!(problem.kind, Kind::Fork | Kind::Gap) && trust.accepted.contains(&problem.checkpoint)
    };
    (report.accepted, report.problems) =
        std::mem::take(&mut report.problems).into_iter().partition(is_accepted);
    Ok(report)
}

/// An object in one of the stores.
struct Object<'a> {
    store: &'a Store,
    name: String,
}

impl Object<'_> {
    /// `None` if the object was removed after it was listed. Callers treat it as if it had never been listed.
    async fn read(&self) -> Result<Option<Bytes>, StoreError> {
        objects::read(self.store, &self.name).await
    }
}

/// The objects below a folder, sorted by name. If several stores have an object of one name, the last store's is used.
async fn list<'a>(stores: &'a [Store], folder: &str) -> Result<Vec<Object<'a>>, StoreError> {
    let mut found = BTreeMap::new();
    for store in stores {
        let names = objects::list(store, folder).await?;
        found.extend(names.into_iter().map(|name| (name, store)));
    }
    Ok(found.into_iter().map(|(name, store)| Object { store, name }).collect())
}

/// "checkpoint 3", or "checkpoints 3 to 5".
fn range(noun: &str, first: u64, last: u64) -> String {
    match first == last {
        true => format!("{noun} {first}"),
        false => format!("{noun}s {first} to {last}"),
    }
}
