//! Finds the tenant databases that a restored registry does not know.
//!
//! A recovery lists the databases in the lost group's WAL archive. The isolation check reports the databases on running
//! servers. Reeve never drops an unknown database; `backup::restore::reclaim` makes it a tenant again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::evacuation::{self, Evacuation, Plan};
use super::{former_slugs, move_tenant};
use crate::backup::DAY_MS;
use crate::backup::deleted::marker;
use crate::backup::restore::{Purpose, Restore, interrupted, onboarding, window};
use crate::backup::wal_archive::{self, ArchiveRef, REFRESH_MS};
use crate::cluster::version::RELEASE_0_4;
use crate::ids::{Stamp, TenantId};
use crate::machine::frozen_text::ORPHANED_DATABASE;
use crate::machine::operation::Task;
use crate::machine::state::State;
use crate::tenant::Tenant;
use crate::tenant::isolation::Finding;
use crate::values::{Name, Slug};

/// The maximum number of ids in each set of a [`Listed`]. A group has far fewer tenants.
pub const LISTED_MAX: usize = 20_000;
/// How many of the newest deletions a recovery considers, even if they are older than the WAL archive.
const DELETED_MAX: usize = 20_000;
/// How long an unknown database stays in the alert if only a recovery has reported it. A database cannot be dropped
/// from a WAL archive, so without this limit the alert about an unwanted database would never end.
const ALERT_MS: u64 = 30 * DAY_MS;

/// The tenant databases that an agent found after it replayed a WAL archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listed {
    /// The time that replay reached.
    pub data_time: Stamp,
    pub databases: BTreeSet<TenantId>,
    /// The tenants that have no database, but still have a role or a replaced database. A move leaves a replaced
    /// database behind, and a manual `DROP DATABASE` leaves the roles. A deletion leaves neither.
    pub leftovers: BTreeSet<TenantId>,
    /// The slugs that the server has recorded for `databases`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub slugs: BTreeMap<TenantId, Slug>,
    /// This field and the next are filled only for a survey. See [`Replayed`](super::newest::Replayed).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub empty: BTreeSet<TenantId>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub departing: BTreeSet<TenantId>,
}

/// How a lost group's WAL archive differs from the registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listing {
    /// The `Recovery::micros` for which the archive was listed.
    pub micros: Option<i64>,
    /// Maps each unknown database to the group whose server has it, or to `None` if the database is only in the
    /// archive.
    pub unknown: BTreeMap<TenantId, Option<Name>>,
    /// The registry's tenants that the archive shows as deleted.
    pub dropped: BTreeSet<TenantId>,
    /// The recorded slugs of the unknown databases.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub slugs: BTreeMap<TenantId, Slug>,
}

/// Whether recoveries compare the registry with the backup store. This is needed only if the registry was restored,
/// because only then can the registry be older than the data in the store.
pub fn is_search_needed(state: &State) -> bool {
    state.was_restored() && state.cluster.version >= RELEASE_0_4
}

/// Whether a recovery has listed the databases in the WAL archive as of the recovery's target time.
pub fn is_listed(evacuation: &Evacuation) -> bool {
    match (&evacuation.plan, &evacuation.listing) {
        (Plan::Recover(recovery), Some(listing)) => listing.micros == recovery.micros,
        _ => false,
    }
}

/// Whether the running recovery of a group still needs a listing of the group's archive.
pub(crate) fn needs_listing(state: &State, lost: &Name) -> bool {
    is_search_needed(state) && evacuation::open(state, lost).is_some_and(|recovery| !is_listed(recovery))
}

/// Whether the registry can account for a tenant's database on a lost group. It can if the tenant is being recovered
/// from that group, is waiting to be recovered, has moved, or was deleted.
///
/// `end` is the time at which the group's archive ends. If a tenant left the group before `end` but still has a
/// database at `end`, the tenant probably moved back after the registry's backup. That database therefore counts as
/// unknown.
fn is_known(state: &State, lost: &Name, id: &TenantId, end: Stamp) -> bool {
    let is_to_be_recovered = |tenant: &Tenant| {
        tenant.placement.group == *lost && (tenant.has_database() || onboarding::is_unresolved(state, tenant))
    };
    let task = state.holder(id).and_then(|operation| operation.task.as_deref());
    let is_being_recovered = matches!(
        task,
        Some(Task::Restore(Restore { purpose: Purpose::Recover { from, .. }, .. })) if from == lost
    );
    let unfinished = state.tenant(id).ok().and_then(|tenant| interrupted::of(state, tenant));
    is_being_recovered
        || unfinished.is_some_and(|recovery| recovery.from == lost)
        || state.tombstones.contains_key(id)
        || state.tenant(id).is_ok_and(is_to_be_recovered)
        || state.tenant(id).is_ok_and(|tenant| super::survey::has_weighed(state, lost, tenant))
        || window::has_left_since(state, id, lost, end)
        || move_tenant::involves(state, id, lost)
        || super::leftovers::is_on(state, id, lost)
}

/// The tenants that the registry can account for. Their databases may be dropped from a restored server, except for
/// the databases that the recovery adopts.
pub fn known<'a>(state: &'a State, archive: &ArchiveRef) -> Vec<&'a TenantId> {
    let first = wal_archive::find(state, archive).and_then(|found| found.ranges().first());
    let begins = first.map_or(Stamp(0), |range| range.from);
    // An archive may extend past its last report by up to `REFRESH_MS`.
    let last = wal_archive::find(state, archive).and_then(|found| found.ranges().last());
    let end = last.map_or(Stamp(0), |range| range.until.plus_millis(REFRESH_MS));
    // An archive can hold a tenant that was deleted before the archive begins, because a server that was reverted to a
    // snapshot has that tenant's database again. There may be very many such deletions, so include only the newest.
    let mut times: Vec<Stamp> = state.tombstones.values().copied().collect();
    times.sort_unstable();
    let since = times.iter().rev().nth(DELETED_MAX).map_or(Stamp(0), |at| begins.min(*at));
    let deleted = state.tombstones.iter().filter(|(_, at)| **at >= since).map(|(id, _)| id);
    deleted.chain(state.tenants.keys().filter(|id| is_known(state, &archive.group, id, end))).collect()
}

/// Records the listing of a lost group's archive in the group's recovery.
pub(crate) fn record(state: &mut State, lost: &Name, listed: &Listed) {
    let Some(evacuation) = evacuation::open(state, lost) else {
        return;
    };
    let Plan::Recover(recovery) = &evacuation.plan else {
        return;
    };
    let mut listing = Listing { micros: recovery.micros, ..evacuation.listing.clone().unwrap_or_default() };
    for id in &listed.databases {
        let is_reclaimed = state.tenant(id).is_ok_and(|tenant| tenant.created > listed.data_time);
        if !is_reclaimed && !is_known(state, lost, id, listed.data_time) {
            listing.unknown.entry(id.clone()).or_default();
            listing.slugs.extend(listed.slugs.get(id).map(|slug| (id.clone(), slug.clone())));
        }
    }
    // A database is also absent from an archive that ends before the database was created.
    let is_dropped = |id: &&TenantId| {
        let seen = state.tenant(id).ok().and_then(|tenant| marker::last_seen(state, tenant));
        !listed.databases.contains(*id)
            && !listed.leftovers.contains(*id)
            && seen.is_some_and(|seen| seen < listed.data_time)
            && !interrupted::is_arrival_assumed(state, id)
            // A tenant whose database was found on another group has moved.
            && places(state, id).is_empty()
    };
    listing.dropped =
        evacuation.tenants.iter().map(|entry| &entry.tenant).filter(is_dropped).cloned().collect();
    if let Some(evacuation) = state.evacuations.get_mut(lost) {
        Arc::make_mut(evacuation).listing = Some(listing);
    }
}

/// Records that the unknown databases are on the recovery's target group, because that group runs the restored server.
pub(super) fn mark_kept(evacuation: &mut Evacuation) {
    let target = evacuation.target().cloned();
    for kept_on in evacuation.listing.iter_mut().flat_map(|listing| listing.unknown.values_mut()) {
        kept_on.clone_from(&target);
    }
}

/// Drops the evacuations when the registry is restored, because they may have gone on after its backup. The recovery
/// of a recovered group stays, so that the group is not taken for newly lost.
pub(crate) fn registry_restored(state: &mut State) {
    for (group, mut recovery) in state.evacuations.clone() {
        if !evacuation::is_recovered(state, &group) {
            state.evacuations.remove(&group);
            continue;
        }
        // A server that keeps an unknown database reports it again, or else its own archive does.
        if let Some(listing) = &mut Arc::make_mut(&mut recovery).listing {
            listing.unknown.retain(|_, kept_on| kept_on.is_none());
        }
        state.evacuations.insert(group, recovery);
    }
    for (group, mut archives) in state.wal_archives.clone() {
        if !state.evacuations.contains_key(&group) {
            archives.iter_mut().for_each(|archive| archive.replayed = None);
            state.wal_archives.insert(group, archives);
        }
    }
}

/// Removes a reclaimed database from all listings.
pub(crate) fn remove(state: &mut State, id: &TenantId) {
    let naming = listed(state).filter(|one| one.id == id);
    for lost in naming.map(|one| one.lost.clone()).collect::<Vec<_>>() {
        let evacuation = state.evacuations.get_mut(&lost).map(Arc::make_mut);
        if let Some(listing) = evacuation.and_then(|evacuation| evacuation.listing.as_mut()) {
            listing.unknown.remove(id);
            listing.slugs.remove(id);
        }
    }
}

/// Whether the lost group's archive shows that the tenant was deleted.
pub(crate) fn was_dropped(state: &State, lost: &Name, id: &TenantId) -> bool {
    let listing = state.evacuations.get(lost).and_then(|evacuation| evacuation.listing.as_ref());
    listing.is_some_and(|listing| listing.dropped.contains(id))
}

/// An unknown database that a recovery has listed.
struct InListing<'a> {
    id: &'a TenantId,
    lost: &'a Name,
    kept_on: Option<&'a Name>,
    recovered: Stamp,
}

fn listed(state: &State) -> impl Iterator<Item = InListing<'_>> {
    state.evacuations.iter().flat_map(|(lost, evacuation)| {
        let all = evacuation.listing.iter().flat_map(|listing| &listing.unknown);
        all.map(move |(id, kept_on)| InListing {
            id,
            lost,
            kept_on: kept_on.as_ref(),
            recovered: evacuation.started,
        })
    })
}

/// The findings, open or closed, that report a tenant's database on a server where it does not belong.
pub(super) fn orphans(state: &State) -> impl Iterator<Item = (&TenantId, &Finding)> {
    state.findings.values().filter_map(|finding| {
        let id = finding.tenant.as_ref()?;
        (finding.subject.strip_prefix(ORPHANED_DATABASE) == Some(id.as_str())).then_some((id, finding))
    })
}

/// The unfenced group whose server was reported to have this unknown database.
pub fn kept_on<'a>(state: &'a State, id: &TenantId) -> Option<&'a Name> {
    let found = orphans(state).filter(|(of, finding)| *of == id && finding.is_open());
    let restored = listed(state).filter(|one| one.id == id).filter_map(|one| one.kept_on);
    let mut groups = found.map(|(_, finding)| &finding.group).chain(restored);
    groups.find(|name| state.group(name).is_ok_and(|group| !group.fenced))
}

/// The lost group whose WAL archive was found to have this unknown database.
pub fn archived_by<'a>(state: &'a State, id: &TenantId) -> Option<&'a Name> {
    listed(state).find(|one| one.id == id).map(|one| one.lost)
}

/// The groups from which this unknown database can be reclaimed: running groups that keep it, and lost groups that
/// have it only in their WAL archives.
pub(crate) fn places<'a>(state: &'a State, id: &TenantId) -> BTreeSet<&'a Name> {
    let found = listed(state).filter(|one| one.id == id).map(|one| one.kept_on.unwrap_or(one.lost));
    found.chain(kept_on(state, id)).collect()
}

/// Whether a recovery has left an unknown database on this group's server.
pub(super) fn are_kept_on(state: &State, group: &Name) -> bool {
    listed(state).any(|one| one.kept_on == Some(group))
}

/// The tenant with this id, if it has a database on a group that is not fenced. An unknown database with the same id
/// cannot be reclaimed then.
pub fn tenant_in_use<'a>(state: &'a State, id: &TenantId) -> Option<&'a Tenant> {
    let is_open = |tenant: &Tenant| state.group(&tenant.placement.group).is_ok_and(|group| !group.fenced);
    state.tenant(id).ok().filter(|tenant| tenant.has_database() && is_open(tenant))
}

/// Whether a database of this tenant would count as unknown if it were found on this group's server.
pub fn is_unknown_on(state: &State, group: &Name, id: &TenantId) -> bool {
    let is_placed = state.tenant(id).is_ok_and(|tenant| tenant.placement.group == *group);
    state.was_restored()
        && !is_placed
        && !state.tombstones.contains_key(id)
        && !move_tenant::involves(state, id, group)
        && !super::leftovers::is_on(state, id, group)
}

/// Whether an unknown database can be left out of the alert for a recovered group (a lost group whose recovery is
/// complete). That group's agent is gone and cannot close its findings, so this function checks the recovery's listing
/// instead.
fn is_settled(state: &State, group: &Name, id: &TenantId, now: Stamp) -> bool {
    let recovery = state.evacuations.get(group).filter(|_| evacuation::is_recovered(state, group));
    recovery.is_some_and(|recovery| {
        match recovery.listing.as_ref().and_then(|listing| listing.unknown.get(id)) {
            _ if now.millis_since(recovery.started) >= ALERT_MS => true,
            // If another group keeps the database, the alert names that group.
            Some(keeper) => keeper.is_some(),
            // A reclaim removes the database from the listing.
            None => state.tenant(id).is_ok_and(|tenant| tenant.has_database()),
        }
    })
}

/// The unknown databases that need an operator, by the group whose server or archive has them.
pub(crate) fn alerts(state: &State, now: Stamp) -> BTreeMap<&Name, Vec<String>> {
    if !is_search_needed(state) {
        return BTreeMap::new();
    }
    let found = orphans(state).filter(|(_, finding)| finding.is_open());
    let mut all: BTreeSet<(&Name, &TenantId)> = found.map(|(id, finding)| (&finding.group, id)).collect();
    // Once the isolation check has seen a database on the restored server, rely on the check's finding and ignore the
    // listing. The listing would still name the database after an operator has dropped it.
    let checked: BTreeSet<(&Name, &TenantId)> =
        orphans(state).map(|(id, finding)| (&finding.group, id)).collect();
    let recent = listed(state).filter(|one| now.millis_since(one.recovered) < ALERT_MS);
    let unchecked = recent.filter(|one| one.kept_on.is_none_or(|group| !checked.contains(&(group, one.id))));
    for one in unchecked {
        all.insert((one.kept_on.unwrap_or(one.lost), one.id));
    }
    all.retain(|(group, id)| !is_settled(state, group, id, now));
    let mut details: BTreeMap<&Name, Vec<String>> = BTreeMap::new();
    for (group, id) in all {
        let detail = match tenant_in_use(state, id) {
            Some(tenant) => {
                format!(
                    "database {id} may be newer than its tenant's database on group {}",
                    tenant.placement.group
                )
            }
            None => {
                // A stored alert must hold no slug, so name the command that shows the slug.
                let slug = match (former_slugs::of(state, id), archived_by(state, id)) {
                    (None, _) => "slug not recorded".to_owned(),
                    (Some(_), Some(lost)) => format!("`reeve group progress {lost}` shows its slug"),
                    (Some(_), None) => "`reeve isolation report -o wide` shows its slug".to_owned(),
                };
                format!("`reeve tenant reclaim {id} SLUG` makes it a tenant again ({slug})")
            }
        };
        if is_unknown_on(state, group, id) || state.tenant(id).is_ok_and(|tenant| !tenant.has_database()) {
            details.entry(group).or_default().push(detail);
        }
    }
    details
}
