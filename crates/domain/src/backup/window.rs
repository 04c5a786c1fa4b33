//! The times to which a tenant can be restored, and the WAL archive that holds each.

use serde::{Deserialize, Serialize};

use super::wal_archive::{self, Archive, ArchiveRef, REFRESH_MS, Range};
use crate::ids::{Stamp, TenantId};
use crate::refusal::Refusal;
use crate::state::State;
use crate::tenant::Tenant;
use crate::values::Name;

/// Former groups that are remembered of one tenant.
const DEPARTURES_MAX: usize = 8;
/// Ranges that a refusal names.
const NAMED_MAX: usize = 4;

/// A tenant has left a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Departure {
    pub group: Name,
    pub at: Stamp,
}

/// Part of a tenant's window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part<'a> {
    pub range: Range,
    /// It ends now, and grows.
    pub is_open: bool,
    pub archive: &'a ArchiveRef,
}

/// What can be restored of a tenant, oldest first. It reaches into the archives of the groups that it was on before.
pub fn of<'a>(state: &'a State, tenant: &'a Tenant, now: Stamp) -> Vec<Part<'a>> {
    let former = departures(state, &tenant.id)
        .iter()
        .map(|left| (&left.group, Some(left.at)));
    let (mut parts, mut arrived) = (Vec::new(), tenant.created);
    for (group, left) in former.chain([(&tenant.placement.group, None)]) {
        for archive in wal_archive::of(state, group) {
            for (index, range) in archive.ranges().iter().enumerate() {
                let grows = index + 1 == archive.ranges().len() && archive.is_up_to_date(state, now);
                let until = if grows { now } else { range.until };
                let range = Range {
                    from: range.from.max(arrived),
                    until: left.map_or(until, |left| left.min(until)),
                };
                parts.extend((range.from <= range.until).then_some(Part {
                    range,
                    is_open: grows && left.is_none(),
                    archive: &archive.at,
                }));
            }
        }
        arrived = left.unwrap_or(arrived);
    }
    parts
}

/// Why a tenant's window does not reach the present. `None` if it does.
pub fn why_closed(state: &State, tenant: &Tenant, now: Stamp) -> Option<String> {
    let group = state.groups.get(&tenant.placement.group)?;
    let newest = wal_archive::of(state, &group.name).last();
    let why = match newest {
        Some(archive) if archive.is_up_to_date(state, now) => return None,
        _ if wal_archive::wanted(state, group, 0).is_none() => {
            format!(
                "region {} has no backup store with --pitr-days above 0",
                group.region
            )
        }
        _ if group.fenced => format!("group {} is fenced", group.name),
        Some(Archive {
            error: Some(error), ..
        }) => format!("group {} cannot archive WAL: {error}", group.name),
        Some(archive) if archive.was_growing() => {
            format!("the primary of group {} has not reported lately", group.name)
        }
        _ => format!("group {} has not finished a base backup yet", group.name),
    };
    Some(why)
}

/// The archive that holds a time, in microseconds since the Unix epoch. A refusal names the window.
pub(super) fn archive_at(
    state: &State,
    tenant: &Tenant,
    micros: i64,
    now: Stamp,
) -> Result<ArchiveRef, Refusal> {
    let time = Stamp(micros.unsigned_abs() / 1_000);
    let parts = of(state, tenant, now);
    if let Some(part) = parts
        .iter()
        .rfind(|p| (p.range.from..=p.range.until).contains(&time))
    {
        return Ok(part.archive.clone());
    }
    let named = parts.iter().skip(parts.len().saturating_sub(NAMED_MAX));
    let named: Vec<_> = named
        .map(|p| format!("from {} to {}", p.range.from.rfc3339(), p.range.until.rfc3339()))
        .collect();
    let mut why = match (named.is_empty(), time > now) {
        (true, _) => format!("tenant {} cannot be restored to any time yet", tenant.slug),
        (false, is_future) => format!(
            "{} is {}; tenant {} can be restored to any time {}",
            time.rfc3339(),
            if is_future {
                "in the future"
            } else {
                "outside the window"
            },
            tenant.slug,
            named.join(", and ")
        ),
    };
    if let Some(closed) = why_closed(state, tenant, now) {
        why = format!("{why}; {closed}");
    }
    why = format!("{why}. `reeve backup ls {}` lists its backups", tenant.slug);
    Err(Refusal::field("source.time", why))
}

/// The archive from which to recover a tenant of a lost group, unless its last backup is newer.
pub(super) fn archive_to_end(state: &State, tenant: &Tenant, group: &Name) -> Option<ArchiveRef> {
    let archive = wal_archive::of(state, group)
        .iter()
        .rfind(|a| !a.ranges().is_empty())?;
    let reported_end = archive.ranges().last()?.until;
    let arrived = departures(state, &tenant.id)
        .last()
        .map_or(tenant.created, |left| left.at);
    let backed_up = state.backups.get(&tenant.id).and_then(|catalog| catalog.latest());
    let needed = backed_up.map_or(arrived, |backup| backup.data_time.max(arrived));
    // Growth is reported only now and then.
    let end = reported_end.plus_millis(if archive.was_growing() { REFRESH_MS } else { 0 });
    (end >= needed).then(|| archive.at.clone())
}

/// When a tenant came to its group, if it was on another one before.
pub(super) fn arrival(state: &State, tenant: &TenantId) -> Option<Stamp> {
    departures(state, tenant).last().map(|left| left.at)
}

/// Whether a tenant was on a group before.
pub(crate) fn has_left(state: &State, tenant: &TenantId, group: &Name) -> bool {
    departures(state, tenant).iter().any(|left| left.group == *group)
}

/// Records that a tenant's database is no longer that on this group.
pub(super) fn depart(state: &mut State, at: Stamp, tenant: &TenantId, group: &Name) {
    super::edit(state, tenant, |catalog| {
        let group = group.clone();
        catalog.departures.push(Departure { group, at });
        catalog
            .departures
            .drain(..catalog.departures.len().saturating_sub(DEPARTURES_MAX));
    });
}

fn departures<'a>(state: &'a State, tenant: &TenantId) -> &'a [Departure] {
    state
        .backups
        .get(tenant)
        .map_or(&[], |catalog| &catalog.departures)
}
