//! Plans the backups and drills (test restores) that run ahead of the regular schedule: each tenant's first backup,
//! and a drill of each new schema version.
//!
//! A new store or a bulk import can make thousands of first backups due at once. First backups therefore use only the
//! capacity that the regular schedule leaves free, and each region runs only a few at a time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::Round;
use crate::backup::{Backup, policy, schedule, store};
use crate::cluster::version;
use crate::ids::{Stamp, TenantId};
use crate::machine::operation::{Kind, Status};
use crate::machine::state::State;
use crate::tenant::Tenant;
use crate::values::Name;

/// The delay before a new tenant's first backup, so that the backup includes data loaded right after onboarding.
const FIRST_BACKUP_MS: u64 = 2 * 60_000;
/// How long a tenant must be unchanged before it is used to drill its schema version. This avoids drilling a version
/// that another migration is about to replace.
const SETTLED_MS: u64 = 5 * 60_000;
/// The maximum number of first backups that run at once in one region.
const FIRST_PER_REGION: usize = 8;
/// Replaces `FIRST_PER_REGION` for tenants that were adopted, or were created before their store was added. The limit
/// is lower because such tenants may be large, and their backups must leave capacity for new tenants.
const OLDER_PER_REGION: usize = 4;

/// A channel and one of its versions.
type Version<'a> = (&'a Name, u32);

pub(crate) fn plan(state: &State, now: Stamp, round: &mut Round<'_>) {
    if state.cluster.version >= version::RELEASE_0_2 {
        schema_drills(state, now, round);
    }
    first_backups(state, now, round);
}

/// When a tenant's first backup is due. `None` if the tenant already has a backup, or has no schedule.
pub(crate) fn first_backup(state: &State, tenant: &Tenant) -> Option<Stamp> {
    if latest(state, &tenant.id).is_some() {
        return None;
    }
    let (since, _) = schedule::unprotected_since(state, tenant)?;
    Some(since.plus_millis(FIRST_BACKUP_MS))
}

/// Starts the first backups that are due. The newest tenant goes first, so that it does not wait behind a backlog.
fn first_backups(state: &State, now: Stamp, round: &mut Round<'_>) {
    let region = |tenant: &Tenant| state.groups.get(&tenant.placement.group).map(|g| &g.region);
    let mut running: BTreeMap<Option<&Name>, usize> = BTreeMap::new();
    for tenant in working(state, round, Kind::Backup) {
        *running.entry(region(tenant)).or_default() += usize::from(latest(state, &tenant.id).is_none());
    }
    let is_due = |tenant: &&Tenant| {
        first_backup(state, tenant).is_some_and(|at| at <= now) && may_start(state, tenant, now)
    };
    let mut due: Vec<&Tenant> = state.tenants.values().map(AsRef::as_ref).filter(is_due).collect();
    due.sort_by_key(|tenant| Reverse(tenant.created));
    for tenant in due {
        let (count, group) = (running.entry(region(tenant)).or_default(), &tenant.placement.group);
        let is_older = store::for_tenant(state, tenant).is_some_and(|store| tenant.created < store.added)
            || state.adoption_of(tenant).is_some();
        let has_capacity = match is_older {
            true => *count < OLDER_PER_REGION && *round.count(group, Kind::Backup) == 0,
            false => *count < FIRST_PER_REGION,
        };
        *count += usize::from(has_capacity && round.start(Kind::Backup, &tenant.id, group));
    }
}

/// Starts a drill for each schema version that is in use and not yet covered.
///
/// A version is covered if it was tested by the last drill of any tenant, even if that drill failed. A failed drill
/// has already raised an alert, and the regular schedule will repeat it on the same tenant.
fn schema_drills(state: &State, now: Stamp, round: &mut Round<'_>) {
    let drilled = state.tenants.values().filter_map(|tenant| {
        let drill = state.backups.get(&tenant.id)?.drill.as_ref()?;
        Some((&tenant.schema.channel, drill.schema_version?))
    });
    let mut covered: BTreeSet<Version> = drilled.collect();
    let drilling = working(state, round, Kind::Drill).into_iter();
    covered.extend(drilling.map(version_of));
    // Find the versions for which a backup is already running. Ignore first backups, which `first_backups` starts.
    let backing_up = working(state, round, Kind::Backup).into_iter();
    let backing_up = backing_up.filter(|tenant| latest(state, &tenant.id).is_some());
    let backing_up: BTreeSet<Version> = backing_up.map(version_of).collect();

    let mut candidates: BTreeMap<Version, Vec<(bool, u64, &Tenant)>> = BTreeMap::new();
    for tenant in state.tenants.values().filter(|t| !covered.contains(&version_of(t))) {
        let is_eligible = policy::of(state, &tenant.id).drill_every_ms > 0
            && now.millis_since(tenant.updated) >= SETTLED_MS
            && schedule::unprotected_since(state, tenant).is_some()
            && round.is_usable(&tenant.placement.group)
            && !round.busy.contains(&tenant.id)
            && !round.moving.contains(&tenant.id)
            && may_start(state, tenant, now);
        if let Some(backup) = latest(state, &tenant.id).filter(|_| is_eligible) {
            let needs_backup = backup.tenant_version() != tenant.schema.applied;
            let candidate = (needs_backup, backup.database_bytes, tenant.as_ref());
            candidates.entry(version_of(tenant)).or_default().push(candidate);
        }
    }
    // Prefer a tenant that already has a backup of the version, then the smallest tenant. Any of them will do, because
    // they all have the same schema.
    for (version, tenants) in candidates {
        let best = tenants.into_iter().min_by_key(|(needs_backup, bytes, _)| (*needs_backup, *bytes));
        let (kind, tenant) = match best {
            Some((false, _, tenant)) => (Kind::Drill, tenant),
            Some((true, _, tenant)) if !backing_up.contains(&version) => (Kind::Backup, tenant),
            _ => continue,
        };
        round.start(kind, &tenant.id, &tenant.placement.group);
    }
}

/// The tenants for which an operation of this kind is open, or starts in this round. Tenants whose group is down are
/// left out, so that their operations do not delay operations on other groups.
fn working<'a>(state: &'a State, round: &Round<'_>, kind: Kind) -> Vec<&'a Tenant> {
    let open = state.open_operations().filter(|o| o.kind == kind && o.status != Status::Stuck);
    let starting = round.due.iter().filter(|due| due.kind == kind);
    let ids = open.map(|o| &o.tenant).chain(starting.map(|due| &due.tenant));
    let tenants = ids.filter_map(|id| state.tenants.get(id).map(AsRef::as_ref));
    tenants.filter(|tenant| round.is_usable(&tenant.placement.group)).collect()
}

fn may_start(state: &State, tenant: &Tenant, now: Stamp) -> bool {
    state.backups.get(&tenant.id).is_none_or(|catalog| {
        let every_ms = policy::of(state, &tenant.id).every_ms;
        schedule::may_back_up(catalog, every_ms, now) && !schedule::was_cancelled(catalog, now)
    })
}

fn latest<'a>(state: &'a State, tenant: &TenantId) -> Option<&'a Backup> {
    state.backups.get(tenant)?.latest()
}

fn version_of(tenant: &Tenant) -> Version<'_> {
    (&tenant.schema.channel, tenant.schema.applied)
}
