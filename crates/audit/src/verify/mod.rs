//! Verifies an audit store's checkpoints and all records that they cover. It does not need the registry.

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

/// The auditor's own inputs to a verification. They are trusted because they do not come from the store.
#[derive(Clone, Debug, Default)]
pub struct Trust {
    /// The keys that may have signed checkpoints. If empty, any key is accepted.
    pub keys: Vec<Hex>,
    /// The auditor's own copy of an earlier checkpoint.
    pub checkpoint: Option<Signed>,
    /// Checkpoint numbers. If one of these checkpoints has a [`Kind::Fork`] or a [`Kind::Gap`], the auditor knows the
    /// cause and accepts the problem.
    pub accepted: BTreeSet<u64>,
    /// Records younger than this must not have expired.
    pub retention_days: u32,
    /// The members whose records are verified. `None` means all. An auditor without access to a regional store leaves
    /// out the members that write to that store.
    pub members: Option<BTreeSet<String>>,
}

/// The result of a verification. The store is intact if `problems` is empty.
#[derive(Debug, Default)]
pub struct Report {
    pub checkpoints: u64,
    pub newest: Option<Signed>,
    /// How many of the registry's records were verified.
    pub records: u64,
    pub segments: u64,
    /// How many records from PostgreSQL servers were verified.
    pub database_records: u64,
    pub problems: Vec<Problem>,
    /// The forks and gaps at the checkpoints in [`Trust::accepted`]. They are left out of `problems`.
    pub accepted: Vec<Problem>,
    pub not_checked: Vec<String>,
    /// Events that are not problems, such as a restore of the registry or the expiry of records.
    pub notes: Vec<String>,
}

/// A failed check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    pub kind: Kind,
    /// The number of the checkpoint that reveals the problem, or 0 if no checkpoint applies.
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
    /// A checkpoint is signed with a key that the auditor did not list.
    UnknownKey,
    Altered,
    Missing,
    ExpiredEarly,
    /// The new records of a tenant, or of the fleet, do not continue from the last record that the previous checkpoint
    /// signed.
    Fork,
    /// Segments (batches of records) are missing from the hash chain of a PostgreSQL server.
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
                "that the history after your checkpoint {} was not rewritten or cut off",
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

/// Verifies the combined content of `stores`. A fleet has several stores if it uses regional stores or has moved to a
/// new store.
///
/// Returns an error only if reading fails. Failed checks are listed in the report.
pub async fn stores(stores: &[Store], trust: &Trust, now: Stamp) -> Result<Report, StoreError> {
    let mut report = Report { not_checked: trust.not_checked(), ..Report::default() };
    let history = checkpoints::verify(stores, trust, now, &mut report).await?;
    shards::verify(stores, &history, &mut report).await?;
    members::verify(stores, &history, trust, &mut report).await?;
    // If a store's folder was unmounted during the verification, return an error instead of reporting missing objects.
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
    /// Returns `None` if the object was removed after it was listed. Callers then act as if it had never been listed.
    async fn read(&self) -> Result<Option<Bytes>, StoreError> {
        objects::read(self.store, &self.name).await
    }
}

/// Lists the objects below a folder, sorted by name. If several stores have an object with the same name, the object
/// in the last of those stores is used.
async fn list<'a>(stores: &'a [Store], folder: &str) -> Result<Vec<Object<'a>>, StoreError> {
    let mut found = BTreeMap::new();
    for store in stores {
        let names = objects::list(store, folder).await?;
        found.extend(names.into_iter().map(|name| (name, store)));
    }
    Ok(found.into_iter().map(|(name, store)| Object { store, name }).collect())
}

/// Formats a range, such as "checkpoint 3" or "checkpoints 3 to 5".
fn range(noun: &str, first: u64, last: u64) -> String {
    match first == last {
        true => format!("{noun} {first}"),
        false => format!("{noun}s {first} to {last}"),
    }
}
