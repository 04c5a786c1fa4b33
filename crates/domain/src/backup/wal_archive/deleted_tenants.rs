//! Remembers which groups a deleted tenant's database was on, for as long as a WAL archive holds the database. The
//! period that the database spent on one group is called a stay.
//!
//! The archive holds the database under the id that the tenant had at the time. A backup that is made from the archive
//! is stored under that id too, and is listed with the tenant's other backups.

use crate::backup::restore::window::{self, Part, Stay};
use crate::backup::take::Take;
use crate::backup::{BackupRef, Catalog, Kind, deleted, store, wal_archive};
use crate::cluster::version;
use crate::ids::{BackupId, OperationId, TenantId};
use crate::machine::operation::{self, Goal};
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::tenant::Tenant;

/// The maximum number of stays that are recorded per tenant. The oldest stays are dropped first.
const STAYS_MAX: usize = 16;

pub(crate) fn stays<'a>(state: &'a State, tenant: &TenantId) -> &'a [Stay] {
    state.backups.get(tenant).map_or(&[], |catalog| &catalog.former)
}

/// The id that a tenant got when it was undeleted, or `id` itself if the tenant was not undeleted.
pub fn current_id<'a>(state: &'a State, id: &'a TenantId) -> &'a TenantId {
    if state.tenants.contains_key(id) {
        return id;
    }
    let mut catalogs = state.backups.iter();
    let found = catalogs.find(|(_, catalog)| catalog.former.iter().any(|stay| stay.database == *id));
    found.map_or(id, |(current, _)| current)
}

/// Adds a tenant's stays to its backup catalog, just before the tenant is removed.
pub(crate) fn record(state: &State, tenant: &Tenant, catalog: &mut Catalog) {
    // The restore window must end before DROP DATABASE. WAL replay can stop only at a commit, but DROP DATABASE
    // removes the files before it commits, so stopping at its commit would be too late. Instead, the window ends
    // before the earlier commit that disables the tenant's logins.
    let deletion = state.holder(&tenant.id).filter(|o| o.kind == operation::Kind::Offboard);
    let cut_off = deletion.and_then(|o| o.step(Goal::RemoveHbaRules)?.started);
    // If a tenant is abandoned because its group is lost, its database is never dropped. The tenant can then be
    // restored up to the end of the archive.
    let is_lost = state.groups.get(&tenant.placement.group).is_some_and(|group| group.fenced);
    let cut_off = cut_off.or((is_lost && tenant.has_database()).then_some(state.clock));
    let Some(cut_off) = cut_off.filter(|_| state.cluster.version >= version::RELEASE_0_2) else {
        return;
    };
    let stays = &mut catalog.former;
    stays.extend(window::stays(state, tenant).map(|(group, arrived, left)| Stay {
        database: tenant.id.clone(),
        group: group.clone(),
        arrived,
        left: left.unwrap_or(cut_off),
        adopted_database: window::adopted_database(state, &tenant.id, group, left).map(str::to_owned),
    }));
    stays.retain(|stay| is_archived(state, stay));
    stays.drain(..stays.len().saturating_sub(STAYS_MAX));
}

/// Whether a WAL archive still covers part of the stay, or will once the pending WAL has arrived.
pub(crate) fn is_archived(state: &State, stay: &Stay) -> bool {
    let newest = wal_archive::of(state, &stay.group).last();
    let is_awaited = state.cluster.version >= version::RELEASE_0_3
        && newest.is_some_and(|archive| archive.awaits(state, stay.arrived));
    is_awaited || !stay.parts(state, state.clock).is_empty()
}

/// Removes the backup catalog of a deleted tenant if the catalog was kept only because a WAL archive held the tenant's
/// database, and no archive holds it any more.
pub(crate) fn forget_expired(state: &mut State) {
    let expired = state.backups.iter().filter(|(id, catalog)| {
        !catalog.former.is_empty()
            && !state.tenants.contains_key(*id)
            && !deleted::is_remembered(state, catalog)
    });
    for id in expired.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
        state.backups.remove(&id);
    }
}

/// Describes the backup that a restore makes from the WAL archive when the tenant's database has been dropped. The
/// backup goes to a store in the archive's region.
pub(crate) fn take(state: &State, part: &Part<'_>, operation: &OperationId) -> Result<Take, Refusal> {
    let archived_in = store::get(state, &part.archive.store)?;
    let store = store::current(state, &archived_in.region).unwrap_or(archived_in);
    Ok(Take {
        backup: BackupRef {
            store: store.name.clone(),
            owner: part.database.clone(),
            id: BackupId::of(operation),
        },
        kind: Kind::PointInTime,
        data_time: None,
    })
}
