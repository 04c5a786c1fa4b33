//! Chooses the migration files that bring a new database to a given version. A channel may have a baseline, which is
//! one file that replaces several versions. If the baseline can be used, it runs first, and the remaining versions
//! follow.

use reeve_schema::Migration;

use super::Channel;
use super::ledger::{self, Versions};
use super::runner::Runner;
use crate::error::Error;

/// A file that has yet to run.
pub struct Pending<'a> {
    pub migration: &'a Migration,
    ledger_rows: String,
}

/// The files, in order, that take a database from the versions in `applied` to `target`.
pub fn up_to<'a>(channel: &'a Channel, applied: &Versions, target: u32) -> Vec<Pending<'a>> {
    let baseline = channel.baseline.as_ref().filter(|baseline| {
        applied.highest() == 0 && baseline.versions.iter().all(|number| *number <= target)
    });
    let is_squashed = |number: &u32| baseline.is_some_and(|baseline| baseline.versions.contains(number));
    let first = baseline.map(|baseline| Pending {
        migration: &baseline.migration,
        ledger_rows: ledger::record_versions(&channel.versions, &baseline.versions),
    });
    let rest = applied.missing(target).filter(|number| !is_squashed(number));
    first.into_iter().chain(rest.filter_map(|number| version(channel, number))).collect()
}

/// The file of one version. The baseline is not considered.
pub fn version(channel: &Channel, number: u32) -> Option<Pending<'_>> {
    let migration = channel.version(number)?;
    Some(Pending { migration, ledger_rows: ledger::record_versions(&channel.versions, &[number].into()) })
}

impl Pending<'_> {
    pub async fn apply(&self, runner: &mut Runner<'_>) -> Result<(), Error> {
        runner.apply_and_record(self.migration, self.ledger_rows.clone()).await
    }
}
