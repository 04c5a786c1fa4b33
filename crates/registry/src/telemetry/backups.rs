//! The metrics of tenants' backups, drills (test restores) and WAL archives, summed by group.

use std::collections::BTreeMap;

use prometheus_client::registry::Registry;
use reeve_domain::backup::{Catalog, schedule, store, wal_archive};
use reeve_domain::monitoring::alert_rules;
use reeve_domain::values::Name;
use reeve_domain::{Stamp, State};

use super::gauge_table::{GaugeTable, Labels};
use super::metrics::add;

/// Part of a node's [`Metrics`](super::Metrics).
pub struct BackupMetrics {
    pub(super) missing: GaugeTable<1>,
    pub(super) overdue: GaugeTable<1>,
    pub(super) failing: GaugeTable<1>,
    pub(super) oldest: GaugeTable<1>,
    pub(super) stored_bytes: GaugeTable<1>,
    pub(super) copy_lag: GaugeTable<1>,
    pub(super) drills: GaugeTable<2>,
    pub(super) longest_drill: GaugeTable<1>,
    pub(super) failed_restores: GaugeTable<1>,
    pub(super) wal_up_to_date: GaugeTable<1>,
    pub(super) base_damaged: GaugeTable<1>,
}

/// The totals over all tenants of one group.
#[derive(Default)]
struct Totals {
    missing: i64,
    overdue: i64,
    failing: i64,
    oldest: Option<Stamp>,
    drills_passed: i64,
    drills_failed: i64,
    failed_restores: i64,
    longest_drill_ms: Option<u64>,
    has_damaged_base: bool,
}

impl BackupMetrics {
    pub(super) fn new(to: &mut Registry) -> BackupMetrics {
        BackupMetrics {
            missing: add(to, "backups_missing", "Tenants that have no verified backup"),
            overdue: add(to, "backups_overdue", "Tenants whose scheduled backup is overdue"),
            failing: add(to, "backups_failing", "Tenants whose last backup attempt failed"),
            oldest: add(
                to,
                "backup_oldest_timestamp_seconds",
                "Time of the last verified backup of the tenant that has gone longest without a new backup; absent if no tenant has a verified backup",
            ),
            stored_bytes: add(
                to,
                "backup_stored_bytes",
                "Size of tenants' backups in a store, without base backups and WAL",
            ),
            copy_lag: add(
                to,
                "backup_copy_lag_seconds",
                "How far a copy of a backup store lags behind the original store; up to 10 min is normal",
            ),
            drills: add(
                to,
                "restore_drills",
                "Tenants, by the result of their last restore drill; a group's failed drill by time counts as one more failure",
            ),
            longest_drill: add(
                to,
                "restore_drill_longest_seconds",
                "Duration of the slowest restore drill that passed, rounded up; only each tenant's last drill counts; absent if none of these drills passed",
            ),
            failed_restores: add(to, "restores_failed", "Tenants whose last restore failed"),
            base_damaged: add(
                to,
                "base_backup_damaged",
                "1 from when a damaged base backup is found until a new full base backup is finished",
            ),
            wal_up_to_date: add(
                to,
                "wal_archive_up_to_date",
                "1 while a group can be restored up to the present; absent if its region archives no WAL",
            ),
        }
    }

    /// Updates the gauges. This reads every tenant, so it is slow.
    pub(super) fn update(&self, state: &State, now: Stamp) {
        let groups = totals(state, now);
        let by_group = |value: fn(&Totals) -> Option<i64>| {
            let rows = groups.iter();
            rows.filter_map(|(group, totals)| Some((label("group", group), value(totals)?))).collect()
        };
        self.missing.show(by_group(|totals| Some(totals.missing)));
        self.overdue.show(by_group(|totals| Some(totals.overdue)));
        self.failing.show(by_group(|totals| Some(totals.failing)));
        self.failed_restores.show(by_group(|totals| Some(totals.failed_restores)));
        self.oldest.show(by_group(|totals| Some((totals.oldest?.0 / 1_000) as i64)));
        self.longest_drill.show(by_group(|totals| Some(totals.longest_drill_ms?.div_ceil(1_000) as i64)));
        let drills = groups.iter().flat_map(|(group, totals)| {
            [("passed", totals.drills_passed), ("failed", totals.drills_failed)]
                .map(|(result, count)| ([("group", group.to_string()), ("result", result.to_owned())], count))
        });
        self.drills.show(drills.collect());
        self.stored_bytes.show(stored_bytes(state));
        self.copy_lag.show(copy_lag(state, now));
        self.base_damaged.show(by_group(|totals| Some(i64::from(totals.has_damaged_base))));
        self.wal_up_to_date.show(wal_archives(state, now));
    }
}

fn totals(state: &State, now: Stamp) -> BTreeMap<&Name, Totals> {
    let mut groups: BTreeMap<_, _> = state.groups.keys().map(|name| (name, Totals::default())).collect();
    let empty = Catalog::default();
    for tenant in state.tenants.values().filter(|tenant| tenant.has_database()) {
        let totals = groups.entry(&tenant.placement.group).or_default();
        let catalog = state.backups.get(&tenant.id).map_or(&empty, AsRef::as_ref);
        let latest = catalog.latest().map(|backup| backup.data_time);
        totals.missing += i64::from(latest.is_none());
        totals.overdue += i64::from(schedule::is_overdue(state, tenant, now));
        totals.failing += i64::from(catalog.backup_failure.is_some());
        totals.oldest = totals.oldest.into_iter().chain(latest).min();
        match &catalog.drill {
            Some(drill) if drill.error.is_none() => {
                totals.drills_passed += 1;
                totals.longest_drill_ms = totals.longest_drill_ms.max(Some(drill.took_ms));
            }
            Some(_) => totals.drills_failed += 1,
            None => {}
        }
    }
    for group in alert_rules::groups_in_use(state) {
        let totals = groups.entry(&group.name).or_default();
        let written = wal_archive::written(state, group).filter(|_| !group.fenced);
        totals.has_damaged_base = written.is_some_and(|archive| archive.bases.needs_replacement());
        totals.drills_failed += i64::from(wal_archive::drill::failure(state, group).is_some());
    }
    for (group, ..) in alert_rules::backups::failed_restores(state, now) {
        groups.entry(group).or_default().failed_restores += 1;
    }
    groups
}

/// The total size of the backups in each store, including the backups of deleted tenants.
fn stored_bytes(state: &State) -> BTreeMap<Labels<1>, i64> {
    let mut stores: BTreeMap<&Name, u64> = state.backup_stores.keys().map(|name| (name, 0)).collect();
    for backup in state.backups.values().flat_map(|catalog| &catalog.backups) {
        *stores.entry(&backup.at.store).or_default() += backup.size_bytes;
    }
    let rows = stores.into_iter();
    rows.map(|(store, bytes)| (label("store", store), bytes as i64)).collect()
}

fn copy_lag(state: &State, now: Stamp) -> BTreeMap<Labels<1>, i64> {
    let rows = state.backup_stores.values().filter_map(|store| {
        let lag = store::copy::lag(state, store, now)?;
        Some((label("store", &store.name), (lag.behind_ms / 1_000) as i64))
    });
    rows.collect()
}

fn wal_archives(state: &State, now: Stamp) -> BTreeMap<Labels<1>, i64> {
    let groups = state.groups.values();
    let archiving = groups.filter(|group| wal_archive::wanted(state, group, 0).is_some());
    let rows = archiving.map(|group| {
        let newest = wal_archive::of(state, &group.name).last();
        let is_up_to_date = newest.is_some_and(|archive| archive.reaches_present(state, now));
        (label("group", &group.name), i64::from(is_up_to_date))
    });
    rows.collect()
}

fn label(name: &'static str, value: &Name) -> Labels<1> {
    [(name, value.to_string())]
}
