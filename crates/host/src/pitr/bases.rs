//! Carries out the registry's orders about base backups. This module decides when the archiving task must take a full
//! backup, verifies the pgBackRest repository, and keeps the results for the next report to the registry.

use std::collections::BTreeSet;

use reeve_convert::time::from_micros;
use reeve_database::Error;
use reeve_domain::backup::wal_archive::bases::BASES_MAX;
use reeve_proto::v1::{BaseBackup, BaseBackupList, BaseBackupOrders, BaseBackupOutcome, BaseBackupReport};
use reeve_storage::backup::wal::Segment;
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::continuity::Base;
use super::pgbackrest::PgBackRest;

/// The state of the orders for one repository. The registry repeats an order until its result is recorded, so a
/// restarted agent or a new primary carries the order out again.
#[derive(Default)]
pub(super) struct Bases {
    orders: BaseBackupOrders,
    pub(super) report: BaseBackupReport,
    /// The number of a request whose backup has finished. The agent delays its answer until it next lists the
    /// repository, so that the same report includes the new backup.
    taken: Option<u64>,
    /// The running verification, if any. Dropping the set stops the verification.
    verifying: JoinSet<BaseBackupOutcome>,
}

impl Bases {
    /// Stores the registry's current orders. Returns whether the orders may require a new base backup.
    pub(super) fn follow(&mut self, orders: BaseBackupOrders) -> bool {
        let has_new_damage = !orders.full_after.is_empty() && orders.full_after != self.orders.full_after;
        let has_other_gaps = orders.damaged_segments != self.orders.damaged_segments;
        self.orders = orders;
        has_new_damage || has_other_gaps || self.open_request().is_some()
    }

    pub(super) fn damaged_segments(&self) -> Vec<Segment> {
        self.orders.damaged_segments.iter().filter_map(|name| Segment::parse(name)).collect()
    }

    /// The number of the pending request for a full backup. `None` once that backup has finished or failed.
    pub(super) fn open_request(&self) -> Option<u64> {
        let answered = self.taken.unwrap_or(number_of(self.report.created.as_ref()));
        (self.orders.create > answered).then_some(self.orders.create)
    }

    /// Whether a full backup is due, because an operator asked for one, or to replace a damaged base backup.
    pub(super) fn wants_full(&self, all: &[Base]) -> bool {
        let after = &self.orders.full_after;
        let is_replaced = after.is_empty() || all.iter().any(|base| base.is_full && base.label > *after);
        self.open_request().is_some() || !is_replaced
    }

    /// Records the end of the backup that was taken for a request.
    pub(super) fn backup_ended(&mut self, request: u64, error: Option<&Error>) {
        match error {
            Some(error) => self.report.created = Some(failed(request, error)),
            None => self.taken = Some(request),
        }
    }

    pub(super) fn listed(&mut self, all: &[Base]) {
        let newest = all[all.len().saturating_sub(BASES_MAX)..].iter().map(|base| BaseBackup {
            label: base.label.clone(),
            end_time: Some(from_micros(base.usable_from)),
            size_bytes: base.size_bytes,
            ..BaseBackup::default()
        });
        self.report.listed = Some(BaseBackupList { base_backups: newest.collect() });
        if let Some(request) = self.taken.take() {
            self.report.created = Some(BaseBackupOutcome { request, ..BaseBackupOutcome::default() });
        }
    }

    /// Collects the result of a finished verification. Starts a new verification in the background if the registry has
    /// requested one. Returns whether a verification has just finished.
    pub(super) fn verify_if_due(&mut self, pgbackrest: &PgBackRest) -> bool {
        let finished = self.verifying.try_join_next().and_then(Result::ok);
        let has_finished = finished.is_some();
        if has_finished {
            self.report.verified = finished;
        }
        let request = self.orders.verify;
        if self.verifying.is_empty() && request > number_of(self.report.verified.as_ref()) {
            info!("verifying the base backups and the WAL");
            let pgbackrest = pgbackrest.clone();
            self.verifying.spawn(async move {
                let outcome = verify(&pgbackrest, request).await;
                outcome.unwrap_or_else(|error| failed(request, &error))
            });
        }
        has_finished
    }
}

fn number_of(outcome: Option<&BaseBackupOutcome>) -> u64 {
    outcome.map_or(0, |outcome| outcome.request)
}

fn failed(request: u64, error: &Error) -> BaseBackupOutcome {
    BaseBackupOutcome { request, error: error.to_string(), ..BaseBackupOutcome::default() }
}

/// Verifies the whole repository. pgBackRest reports any failed read as damage, even if the store was only
/// unreachable. Damage therefore counts only if two passes both find it. Each pass also lists the repository
/// afterwards, and fails if the store is unreachable.
async fn verify(pgbackrest: &PgBackRest, request: u64) -> Result<BaseBackupOutcome, Error> {
    let mut bases = pgbackrest.bases().await?;
    let mut found = Pass::run(pgbackrest, &mut bases).await?;
    if found.wal_error().is_some() || bases.iter().any(|base| !found.valid.contains(&base.label)) {
        found.confirm(Pass::run(pgbackrest, &mut bases).await?);
    }
    let labels = bases.into_iter().rev().take(BASES_MAX).map(|base| base.label);
    let (intact, damaged): (Vec<String>, Vec<String>) = labels.partition(|label| found.valid.contains(label));
    let error = found.wal_error().unwrap_or_default();
    if !(damaged.is_empty() && error.is_empty()) {
        warn!(?damaged, wal = error, "the verification found damage");
    }
    let damaged_segments = found.damaged.iter().rev().take(BASES_MAX).map(Segment::to_string).collect();
    Ok(BaseBackupOutcome { request, error, intact, damaged, damaged_segments })
}

/// The results of one verification pass over the repository.
struct Pass {
    /// The labels of the intact base backups.
    valid: Vec<String>,
    /// How many segments pgBackRest counted as damaged.
    damaged_count: u64,
    damaged: BTreeSet<Segment>,
    missing: BTreeSet<Segment>,
}

impl Pass {
    /// Runs one pass. Base backups that expired during the pass are removed from `bases`.
    async fn run(pgbackrest: &PgBackRest, bases: &mut Vec<Base>) -> Result<Pass, Error> {
        let verified = pgbackrest.verify().await?;
        let listing = pgbackrest.list().await?;
        bases.retain(|base| listing.bases.contains(base));
        Ok(Pass {
            valid: verified.valid,
            damaged_count: verified.invalid_segments,
            damaged: verified.damaged_segments,
            missing: listing.continuity.missing.into_iter().collect(),
        })
    }

    /// Keeps only the damage that the second pass has found too.
    fn confirm(&mut self, second: Pass) {
        self.damaged_count = self.damaged_count.min(second.damaged_count);
        self.damaged.retain(|segment| second.damaged.contains(segment));
        self.missing.retain(|segment| second.missing.contains(segment));
        self.valid.extend(second.valid);
    }

    fn wal_error(&self) -> Option<String> {
        let (damaged, missing) = (self.damaged_count, self.missing.len());
        let newest = self.damaged.iter().chain(&self.missing).max();
        let newest = newest.map(|segment| format!("; the newest is {segment}")).unwrap_or_default();
        (damaged > 0 || missing > 0).then(|| {
            format!("no restore can replay past {damaged} damaged and {missing} missing WAL segments{newest}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn base(label: &str) -> Base {
        Base {
            label: label.to_owned(),
            is_full: label.ends_with('F'),
            start: Segment { timeline: 1, number: 1 },
            stop_lsn: 0,
            usable_from: 0,
            size_bytes: 0,
        }
    }

    #[test]
    fn damage_causes_exactly_one_full_backup() {
        let mut bases = Bases::default();
        let orders = BaseBackupOrders { full_after: "1F_2D".to_owned(), ..BaseBackupOrders::default() };
        assert!(bases.follow(orders.clone()) && !bases.follow(orders));
        assert!(bases.wants_full(&["1F", "1F_2D", "1F_3D"].map(base)));
        assert!(!bases.wants_full(&["1F", "1F_2D", "4F"].map(base)));
    }

    #[test]
    fn the_repository_is_listed_once_when_the_set_of_damaged_segments_changes() {
        let mut bases = Bases::default();
        let segment = Segment { timeline: 1, number: 5 };
        let orders = BaseBackupOrders { damaged_segments: vec![segment.to_string()], ..Default::default() };
        assert!(bases.follow(orders.clone()) && !bases.follow(orders));
        assert_eq!(bases.damaged_segments(), [segment]);
        assert!(bases.follow(BaseBackupOrders::default()));
    }

    #[test]
    fn wal_counts_as_damaged_or_missing_only_if_both_passes_agree() {
        let segments = |numbers: &[u64]| -> BTreeSet<Segment> {
            numbers.iter().map(|&number| Segment { timeline: 1, number }).collect()
        };
        let pass = |damaged: &[u64], missing: &[u64]| Pass {
            valid: Vec::new(),
            damaged_count: damaged.len() as u64,
            damaged: segments(damaged),
            missing: segments(missing),
        };
        let mut found = pass(&[3, 7], &[5]);
        found.confirm(pass(&[3], &[5, 6]));
        let error = found.wal_error().unwrap();
        assert!(error.contains("1 damaged and 1 missing") && error.ends_with("05"), "{error}");
        found.confirm(pass(&[], &[]));
        assert_eq!(found.wal_error(), None);
    }

    #[test]
    fn a_failed_backup_is_reported_at_once_and_a_successful_backup_after_the_next_listing() {
        let mut bases = Bases::default();
        let create = |create| BaseBackupOrders { create, ..BaseBackupOrders::default() };
        assert!(bases.follow(create(1)) && bases.wants_full(&[]));
        bases.backup_ended(1, Some(&Error::retry("WAL_ARCHIVE", "the store is full")));
        assert_eq!(bases.report.created.as_ref().unwrap().error, "the store is full");
        assert!(!bases.follow(create(1)) && bases.follow(create(2)));
        bases.backup_ended(2, None);
        assert_eq!((bases.open_request(), number_of(bases.report.created.as_ref())), (None, 1));
        bases.listed(&[base("1F")]);
        assert_eq!((bases.open_request(), number_of(bases.report.created.as_ref())), (None, 2));
    }
}
