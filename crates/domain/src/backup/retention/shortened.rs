//! Counts what a change of retention would delete: backups, replaced databases and restorable times.
//!
//! Each function applies the change to a copy of State, and compares what expires before and after. A change that the
//! state machine refuses has no consequence.

use std::collections::BTreeSet;

use super::expire::expired_databases;
use super::review;
use crate::backup::wal_archive::{self, Archive, Range};
use crate::backup::{DAY_MS, Status, counted, deleted, policy, store};
use crate::consequence::{Consequence, Kind, some_names};
use crate::ids::{BackupId, Stamp, TenantId};
use crate::machine::state::State;

/// What a change of policy would delete. The description names only the tenants that the caller `sees`.
pub fn by_policy(
    state: &State,
    command: &policy::Update,
    sees: &dyn Fn(&TenantId) -> bool,
    now: Stamp,
) -> Option<Consequence> {
    let mut after = state.clone();
    policy::update(&mut after, command).ok()?;
    let found = [newly_expired(state, &after, sees, now), shorter_undeletes(state, &after, sees, now)];
    let texts: Vec<String> = found.into_iter().flatten().map(|one| one.description).collect();
    (!texts.is_empty()).then(|| Kind::BackupLoss.because(texts.join("; ")))
}

/// What lifting a legal hold would delete.
pub fn by_hold(state: &State, command: &policy::Hold, now: Stamp) -> Option<Consequence> {
    let mut after = state.clone();
    policy::hold(&mut after, now, command).ok()?;
    newly_expired(state, &after, &|id| *id == command.tenant, now)
}

/// What a shorter window for point-in-time recovery would delete. An archive that is no longer written keeps its
/// window, so neither a new store nor a window of 0 days deletes anything early.
pub fn by_window(state: &State, command: &store::Add, now: Stamp) -> Option<Consequence> {
    let (known, days) = (state.backup_stores.get(&command.name)?, command.pitr_days?);
    let mut after = state.clone();
    store::add(&mut after, now, command.clone()).ok()?;
    let written = after.groups.values().filter_map(|group| wal_archive::written(&after, group));
    let (mut groups, mut longest_ms) = (Vec::new(), 0_u64);
    for archive in written.filter(|archive| archive.at.store == command.name) {
        let former_days = if known.pitr_days == 0 { archive.keep_days } else { known.pitr_days };
        let lost_ms =
            restorable_ms(archive, kept_from(archive, former_days, now), kept_from(archive, days, now));
        if lost_ms > 0 {
            groups.push(&archive.at.group);
            longest_ms = longest_ms.max(lost_ms);
        }
    }
    (!groups.is_empty()).then(|| {
        let lost = counted(longest_ms.div_ceil(DAY_MS) as usize, "day");
        let (count, names) = (counted(groups.len(), "group"), some_names(&groups));
        Kind::BackupLoss
            .because(format!("up to {lost} of point-in-time recovery would be deleted, in {count}: {names}"))
    })
}

fn newly_expired(
    before: &State,
    after: &State,
    sees: &dyn Fn(&TenantId) -> bool,
    now: Stamp,
) -> Option<Consequence> {
    let (mut backups, mut databases, mut tenants) = (0, 0, Vec::new());
    for id in before.backups.keys() {
        let own_backups = kept(before, id, now).difference(&kept(after, id, now)).count();
        let [was, is] = [before, after].map(|state| expired_databases(state, id, now).len());
        if own_backups > 0 || is > was {
            backups += own_backups;
            databases += is.saturating_sub(was);
            tenants.push(id);
        }
    }
    if tenants.is_empty() {
        return None;
    }
    let counts = [(backups, "backup"), (databases, "replaced database")].into_iter();
    let lost: Vec<String> =
        counts.filter(|(count, _)| *count > 0).map(|(count, noun)| counted(count, noun)).collect();
    let (count, names) = (counted(tenants.len(), "tenant"), slugs(before, &tenants, sees));
    Some(Kind::BackupLoss.because(format!("{} of {count} would be deleted: {names}", lost.join(" and "))))
}

/// A deleted tenant gets no new backups, so an earlier end of its last one is a loss even if that end is still to come.
fn shorter_undeletes(
    before: &State,
    after: &State,
    sees: &dyn Fn(&TenantId) -> bool,
    now: Stamp,
) -> Option<Consequence> {
    let (mut tenants, mut ends) = (Vec::new(), Vec::new());
    for (id, catalog) in &before.backups {
        if let (Some(was), Some(is)) =
            (deleted::undelete_until(before, id), deleted::undelete_until(after, id))
            && now < is
            && is < was
            && catalog.latest().is_some()
        {
            tenants.push(id);
            ends.push((is, was));
        }
    }
    let (is, was) = ends.into_iter().min()?;
    let (count, names) = (counted(tenants.len(), "deleted tenant"), slugs(before, &tenants, sees));
    Some(Kind::BackupLoss.because(format!(
        "the last backups of {count} would be deleted earlier, the first at {} instead of {}: {names}",
        is.rfc3339(),
        was.rfc3339()
    )))
}

fn slugs(state: &State, tenants: &[&TenantId], sees: &dyn Fn(&TenantId) -> bool) -> String {
    some_names(tenants.iter().copied().map(|id| match deleted::slug_of(state, id) {
        Ok(slug) if sees(id) => slug.to_string(),
        _ => "(hidden)".to_owned(),
    }))
}

fn kept<'a>(state: &'a State, tenant: &TenantId, now: Stamp) -> BTreeSet<&'a BackupId> {
    let reviewed = review(state, tenant, now).into_iter();
    let kept = reviewed.filter(|(backup, reason)| reason.is_some() && backup.status != Status::Expiring);
    kept.map(|(backup, _)| &backup.at.id).collect()
}

/// The earliest time that an archive keeps with this window. pgBackRest keeps the newest full backup from before the
/// window, and everything after it. If the base backups are not known, this assumes the least.
fn kept_from(archive: &Archive, days: u32, now: Stamp) -> Stamp {
    let start = Stamp(now.0.saturating_sub(u64::from(days) * DAY_MS));
    let Some((_, later)) = archive.bases.list.split_first() else {
        return start;
    };
    let first_kept = later.iter().rfind(|base| base.is_full() && base.finished <= start);
    first_kept.map_or(Stamp(0), |base| base.finished)
}

/// How much of the time from `from` to `until` the archive can restore.
fn restorable_ms(archive: &Archive, from: Stamp, until: Stamp) -> u64 {
    let overlap = |range: &Range| range.until.min(until).millis_since(range.from.max(from));
    archive.ranges().iter().map(overlap).sum()
}
