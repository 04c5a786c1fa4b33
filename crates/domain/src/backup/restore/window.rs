//! A tenant's restore window: the time ranges to which the tenant can be restored, and the WAL archive for each range.

use serde::{Deserialize, Serialize};

use crate::backup::wal_archive::{self, Archive, ArchiveRef, REFRESH_MS, Range, deleted_tenants};
use crate::backup::{deleted, store};
use crate::cluster::version::RELEASE_0_4;
use crate::group::external::features::{self, Feature};
use crate::ids::{Stamp, TenantId};
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::tenant::{Status, Tenant};
use crate::values::Name;

/// The maximum number of former groups that are recorded for one tenant.
const DEPARTURES_MAX: usize = 8;
/// The maximum number of ranges that a refusal lists.
const NAMED_MAX: usize = 4;

/// A tenant has left a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Departure {
    pub group: Name,
    pub at: Stamp,
    /// The name that the tenant's adopted database has in the group's WAL archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopted_database: Option<String>,
}

/// The period that a deleted tenant's database spent on one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Stay {
    /// The id that the tenant had then, which is the database's name in the WAL archive.
    pub database: TenantId,
    pub group: Name,
    pub arrived: Stamp,
    pub left: Stamp,
    /// The name that the tenant's adopted database has in the group's WAL archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopted_database: Option<String>,
}

/// One range of times to which a tenant can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part<'a> {
    pub range: Range,
    /// The range extends to the present and is still growing.
    pub is_open: bool,
    /// False if the range lies after the last report about the archive, or if all of its base backups are damaged.
    pub is_confirmed: bool,
    /// All of the range's base backups are damaged, and the store has no copy. The range is neither listed nor restored
    /// until a verification finds one of those base backups intact again.
    pub is_damaged: bool,
    /// The range includes the current end of the archive.
    pub holds_end: bool,
    pub archive: &'a ArchiveRef,
    /// The id that the tenant had then.
    pub database: &'a TenantId,
}

/// The restore window of a tenant's present database, oldest part first. It includes the archives of the tenant's
/// former groups.
pub fn of<'a>(state: &'a State, tenant: &'a Tenant, now: Stamp) -> Vec<Part<'a>> {
    // A running import, clone or recovery has placed the tenant on its group, but the database there is incomplete.
    let is_incomplete = state.cluster.version >= RELEASE_0_4
        && tenant.status == Status::Provisioning
        && tenant.operation.is_some()
        && !super::onboarding::is_unresolved(state, tenant);
    stays(state, tenant)
        .filter(|(_, _, left)| left.is_some() || !is_incomplete)
        .flat_map(|(group, arrived, left)| parts(state, &tenant.id, group, arrived, left, now))
        .collect()
}

/// Like [`of`]. For a deleted or undeleted tenant, the window also includes the time before the deletion.
pub fn including_former<'a>(state: &'a State, id: &TenantId, now: Stamp) -> Vec<Part<'a>> {
    let former = deleted_tenants::stays(state, id).iter();
    let mut all: Vec<Part> = former.flat_map(|stay| stay.parts(state, now)).collect();
    all.extend(state.tenants.get(id).into_iter().flat_map(|tenant| of(state, tenant, now)));
    all
}

/// Each group that a tenant has been on, with when it arrived and when it left.
pub(crate) fn stays<'a>(
    state: &'a State,
    tenant: &'a Tenant,
) -> impl Iterator<Item = (&'a Name, Stamp, Option<Stamp>)> {
    let departures = departures(state, &tenant.id);
    let groups = departures.iter().map(|left| (&left.group, Some(left.at)));
    let arrivals = [first_arrival(state, tenant)].into_iter().chain(departures.iter().map(|left| left.at));
    groups
        .chain([(&tenant.placement.group, None)])
        .zip(arrivals)
        .map(|((group, left), arrived)| (group, arrived, left))
}

impl Stay {
    /// The parts of this stay that the group's archives still cover.
    pub(crate) fn parts<'a>(&'a self, state: &'a State, now: Stamp) -> Vec<Part<'a>> {
        parts(state, &self.database, &self.group, self.arrived, Some(self.left), now)
    }
}

fn parts<'a>(
    state: &'a State,
    database: &'a TenantId,
    group: &Name,
    arrived: Stamp,
    left: Option<Stamp>,
    now: Stamp,
) -> Vec<Part<'a>> {
    let mut parts = Vec::new();
    for archive in wal_archive::of(state, group) {
        let has_copy = store::copy::copy_of(state, &archive.at.store).is_some();
        for (index, range) in archive.ranges().iter().enumerate() {
            let is_last = index + 1 == archive.ranges().len();
            let grows = is_last && archive.is_up_to_date(state, now);
            let until = if grows { now } else { range.until };
            let may_reach = archive.may_reach(state, now).filter(|_| is_last);
            let is_present = left.is_none() && may_reach.is_none_or(|end| end == now);
            let part = |from: Stamp, until: Stamp, has_base: bool| {
                let range =
                    Range { from: from.max(arrived), until: left.map_or(until, |left| left.min(until)) };
                (range.from <= range.until).then_some(Part {
                    range,
                    is_open: grows && left.is_none(),
                    is_confirmed: has_base,
                    is_damaged: !has_base && !has_copy,
                    holds_end: is_last && is_present && archive.has_open_end(),
                    archive: &archive.at,
                    database,
                })
            };
            let intact = archive.bases.intact_from(range.from, until);
            if let Some(intact) = intact.filter(|intact| *intact > range.from) {
                let damaged = part(range.from, Stamp(intact.0 - 1), false);
                parts.extend(damaged.map(|part| Part { is_open: false, holds_end: false, ..part }));
            }
            parts.extend(part(intact.unwrap_or(range.from), until, intact.is_some()));
            let unreported = may_reach.and_then(|end| part(until.plus_millis(1), end, intact.is_some()));
            parts.extend(unreported.map(|part| Part { is_confirmed: false, ..part }));
        }
    }
    parts
}

/// Why a tenant's window does not reach the present. `None` if it does.
pub fn why_closed(state: &State, tenant: &Tenant, now: Stamp) -> Option<String> {
    let group = state.groups.get(&tenant.placement.group)?;
    if let Some(why) = features::obstacle(state, &group.name, Feature::PointInTimeRestore) {
        return Some(why);
    }
    let newest = wal_archive::of(state, &group.name).last();
    let why = match newest {
        Some(archive) if archive.reaches_present(state, now) => return None,
        Some(archive) if archive.is_up_to_date(state, now) => {
            format!("the base backups of group {} are damaged, and a new one is not finished", group.name)
        }
        _ if wal_archive::wanted(state, group, 0).is_none() => {
            format!("region {} has no backup store with --pitr-days above 0", group.region)
        }
        _ if group.fenced => format!("group {} is fenced", group.name),
        Some(Archive { error: Some(error), .. }) => {
            format!("group {} cannot archive WAL: {error}", group.name)
        }
        Some(archive) if archive.was_growing() => {
            format!("the primary of group {} has not reported lately", group.name)
        }
        _ => format!("group {} has not finished a base backup yet", group.name),
    };
    Some(why)
}

/// Like [`why_closed`], for a tenant that may have been deleted.
pub fn why_closed_of(state: &State, id: &TenantId, now: Stamp) -> Option<String> {
    match state.tenants.get(id) {
        Some(tenant) => why_closed(state, tenant, now),
        None => Some("it was deleted".to_owned()),
    }
}

/// The part of a tenant's window that contains the time `micros` (microseconds since the Unix epoch). If the time is
/// outside the window, the refusal lists the ranges that can be restored.
pub(crate) fn part_at<'a>(
    state: &'a State,
    tenant: &TenantId,
    micros: i64,
    now: Stamp,
) -> Result<Part<'a>, Refusal> {
    let slug = deleted::slug_of(state, tenant)?;
    if deleted::get(state, tenant).is_some() && deleted_tenants::stays(state, tenant).is_empty() {
        // The tenant had no WAL archive, or was deleted before cluster version 10.
        // Released wording. Users see: "no WAL archive is known to hold this deleted tenant, so it can be restored only
        // from a backup".
        let why = "a deleted tenant can be restored only from a backup";
        return Err(Refusal::field("source.time", why));
    }
    let time = Stamp(micros.unsigned_abs() / 1_000);
    let mut parts = including_former(state, tenant, now);
    let holding = parts.iter().filter(|p| (p.range.from..=p.range.until).contains(&time));
    // Prefer a confirmed part. If several parts are equally good, take the last one.
    let problem = match holding.max_by_key(|p| (p.is_confirmed, !p.is_damaged)) {
        Some(part) if part.is_damaged => Some("outside the window, because its base backups are damaged"),
        Some(part) => return Ok(*part),
        None => None,
    };
    parts.retain(|part| part.is_confirmed);
    if parts.is_empty() {
        check_archived(state, tenant)?;
    }
    let named = parts.iter().skip(parts.len().saturating_sub(NAMED_MAX));
    let named: Vec<_> =
        named.map(|p| format!("from {} to {}", p.range.from.rfc3339(), p.range.until.rfc3339())).collect();
    let mut why = match (named.is_empty(), problem) {
        (true, Some(problem)) => format!("{} is {problem}", time.rfc3339()),
        (true, None) => format!("tenant {slug} cannot be restored to any time yet"),
        (false, problem) => format!(
            "{} is {}; tenant {slug} can be restored to any time {}",
            time.rfc3339(),
            problem.unwrap_or(if time > now { "in the future" } else { "outside the window" }),
            named.join(", and ")
        ),
    };
    if let Some(closed) = why_closed_of(state, tenant, now) {
        why = format!("{why}; {closed}");
    }
    why = format!("{why}. `reeve backup ls {slug}` lists its backups");
    Err(Refusal::field("source.time", why))
}

/// The last part of a tenant's window.
pub(crate) fn last_part<'a>(state: &'a State, tenant: &TenantId, now: Stamp) -> Result<Part<'a>, Refusal> {
    // Without this check, the archive of a former group would be mistaken for the tenant's latest data.
    check_archived(state, tenant)?;
    match including_former(state, tenant, now).pop() {
        // Refuse a damaged part, unless it is still growing. In that case, the primary is about to take a new base
        // backup.
        Some(part) if part.is_damaged && !part.is_open => {
            part_at(state, tenant, part.range.until.0 as i64 * 1_000, now)
        }
        Some(part) => Ok(part),
        // `part_at` builds the refusal that explains why the window is empty.
        None => part_at(state, tenant, now.0 as i64 * 1_000, now),
    }
}

/// Refuses a tenant whose present group does not support WAL archiving.
fn check_archived(state: &State, tenant: &TenantId) -> Result<(), Refusal> {
    state.tenants.get(tenant).map_or(Ok(()), |tenant| {
        features::require(state, &tenant.placement.group, Feature::PointInTimeRestore, "source.time")
    })
}

/// The archive from which to recover a tenant of a lost group. `None` if the archive ends before the tenant's last
/// backup, or before the tenant arrived on the group.
pub(crate) fn archive_to_end(state: &State, tenant: &Tenant, group: &Name) -> Option<ArchiveRef> {
    archive_since(state, tenant, group, complete_since(state, tenant))
}

/// The archive of one of the tenant's former groups, if that group is lost. A recovery uses this archive if the tenant
/// is in no archive of its present group. That happens, for example, when the present group was lost before its first
/// base backup.
///
/// `None` if the tenant's last backup is newer, or if a restore has since replaced the data that the archive holds.
pub(crate) fn earlier_archive(state: &State, tenant: &Tenant) -> Option<ArchiveRef> {
    if state.cluster.version < RELEASE_0_4 {
        return None;
    }
    let replaced = state.backups.get(&tenant.id).and_then(|catalog| catalog.replaced);
    let former = stays(state, tenant).filter(|(group, _, left)| {
        left.is_some() && replaced < *left && state.group(group).is_ok_and(|group| group.fenced)
    });
    let mut archives: Vec<ArchiveRef> =
        former.filter_map(|(group, arrived, _)| archive_since(state, tenant, group, arrived)).collect();
    archives.pop()
}

fn archive_since(state: &State, tenant: &Tenant, group: &Name, arrived: Stamp) -> Option<ArchiveRef> {
    let archive = wal_archive::of(state, group).iter().rfind(|a| !a.ranges().is_empty())?;
    let reported_end = archive.ranges().last()?.until;
    let backed_up = state.backups.get(&tenant.id).and_then(|catalog| catalog.latest());
    let needed = backed_up.map_or(arrived, |backup| backup.data_time.max(arrived));
    // A growing archive may extend past its last report by up to `REFRESH_MS`.
    let end = reported_end.plus_millis(if archive.was_growing() { REFRESH_MS } else { 0 });
    (end >= needed).then(|| archive.at.clone())
}

/// When a tenant arrived on its current group. `None` if the tenant has never been on another group.
pub(crate) fn arrival(state: &State, tenant: &TenantId) -> Option<Stamp> {
    departures(state, tenant).last().map(|left| left.at)
}

/// Since when the tenant's current group has had its complete database.
pub(crate) fn complete_since(state: &State, tenant: &Tenant) -> Stamp {
    arrival(state, &tenant.id).unwrap_or_else(|| first_arrival(state, tenant))
}

/// When the tenant's first database was complete. Releases before 0.4 recorded only when its creation began.
fn first_arrival(state: &State, tenant: &Tenant) -> Stamp {
    let activated = state.location_history.activated.get(&tenant.id);
    activated.map_or(tenant.created, |at| tenant.created.max(*at))
}

/// Whether a tenant was on a group before.
pub(crate) fn has_left(state: &State, tenant: &TenantId, group: &Name) -> bool {
    departures(state, tenant).iter().any(|left| left.group == *group)
}

/// Whether a tenant left a group at this time or later.
pub(crate) fn has_left_since(state: &State, tenant: &TenantId, group: &Name, time: Stamp) -> bool {
    departures(state, tenant).iter().any(|left| left.group == *group && left.at >= time)
}

/// The name that a tenant's database has in a group's WAL archive at `time`, if it was adopted there. `id` is the id
/// that the tenant had then. Without a time, the tenant's last stay on the group counts.
pub fn adopted_database<'a>(
    state: &'a State,
    id: &'a TenantId,
    group: &Name,
    time: Option<Stamp>,
) -> Option<&'a str> {
    if !state.is_taken_over(group) {
        return None;
    }
    if let Some(adoption) = state.adoption_on(id, group) {
        return Some(&adoption.database);
    }
    // A tenant that has left and come back has an ordinary database the second time.
    let stays: Vec<(Stamp, Option<&str>)> = if let Some(tenant) = state.tenants.get(id) {
        let former = departures(state, id).iter().filter(|left| left.group == *group);
        let present = (tenant.placement.group == *group).then_some((Stamp(u64::MAX), None));
        former.map(|left| (left.at, left.adopted_database.as_deref())).chain(present).collect()
    } else {
        let all = deleted_tenants::stays(state, deleted_tenants::current_id(state, id)).iter();
        let own = all.filter(|stay| stay.database == *id && stay.group == *group);
        own.map(|stay| (stay.left, stay.adopted_database.as_deref())).collect()
    };
    let holding = stays.iter().find(|(left, _)| time.is_some_and(|time| time <= *left));
    holding.or(stays.last())?.1
}

/// Records that a tenant has left this group.
pub(crate) fn depart(state: &mut State, at: Stamp, tenant: &TenantId, group: &Name) {
    let adoption = state.adoption_on(tenant, group).filter(|_| state.is_taken_over(group));
    let adopted_database = adoption.map(|adoption| adoption.database.clone());
    // The tenant's database on its new group is named after the tenant, and has no old logins.
    state.adoptions.remove(tenant);
    crate::backup::edit(state, tenant, |catalog| {
        let group = group.clone();
        catalog.departures.push(Departure { group, at, adopted_database });
        catalog.departures.drain(..catalog.departures.len().saturating_sub(DEPARTURES_MAX));
    });
}

fn departures<'a>(state: &'a State, tenant: &TenantId) -> &'a [Departure] {
    state.backups.get(tenant).map_or(&[], |catalog| &catalog.departures)
}
