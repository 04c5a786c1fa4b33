//! Decides which steps write and read deletion markers. Also removes a tenant from the registry if a recovery
//! discovers that the tenant was already deleted.
//!
//! An agent leaves a marker in the backup store when it deletes or erases a tenant. A registry that was restored from
//! an older backup still lists that tenant as active. The marker keeps a recovery from bringing the tenant back.

use crate::backup::restore::window;
use crate::backup::{self, Store, deleted, store};
use crate::cluster::version::{RELEASE_0_4, RELEASE_0_5};
use crate::ids::{Stamp, TenantId};
use crate::machine::operation::{Goal, Kind, Operation, Status, Task};
use crate::machine::state::State;
use crate::relocation::evacuation::NOT_IN_ARCHIVE;
use crate::relocation::unknown_databases;
use crate::tenant::Tenant;
use crate::values::Name;

/// The code with which an agent reports the marker of a deleted tenant.
pub const DELETED: &str = "TENANT_DELETED";
/// The code with which an agent reports the marker of an erased tenant.
pub const ERASED: &str = "TENANT_ERASED";

/// The stores in which the operation's open step writes or reads the tenant's marker.
pub fn stores<'a>(state: &'a State, operation: &Operation) -> Vec<&'a Store> {
    let (Some((step, _)), Ok(tenant)) = (operation.open_step(), state.tenant(&operation.tenant)) else {
        return Vec::new();
    };
    match (operation.kind, step.goal) {
        (Kind::Offboard, Goal::DropDatabase) => store::for_tenant(state, tenant).into_iter().collect(),
        (Kind::Recover, Goal::CreateRoles | Goal::AdoptDatabase)
            if unknown_databases::is_search_needed(state) =>
        {
            let current = tenant.regions.iter().filter_map(|region| store::current(state, region));
            // A recovery's read-only store may have been the current one when the tenant was deleted.
            let former = state.backup_stores.values().filter(|store| {
                store.is_read_only
                    && tenant.regions.contains(&store.region)
                    && !state.store_copies.contains_key(&store.name)
            });
            current.filter(|store| !store.is_read_only).chain(former).collect()
        }
        _ => Vec::new(),
    }
}

/// The last time at which the tenant is known to have had a complete database on its group.
pub(crate) fn last_seen(state: &State, tenant: &Tenant) -> Option<Stamp> {
    let catalog = state.backups.get(&tenant.id)?;
    let backed_up = catalog.latest().map(|backup| backup.data_time);
    let last = backed_up.max(catalog.replaced).max(window::arrival(state, &tenant.id));
    // Ignore times before the tenant's creation. An undeleted tenant inherits backups that are older than itself.
    last.filter(|last| *last >= tenant.created)
}

/// Returns the last time at which the tenant is known to have existed. A marker from before that time is outdated,
/// because the tenant was restored or reclaimed after the marker was written.
pub fn outdated_before(state: &State, tenant: &Tenant) -> Stamp {
    last_seen(state, tenant).unwrap_or(tenant.created)
}

/// Whether a tenant's recovery from the group `from` was undone because the tenant had been deleted.
pub(crate) fn is_confirmed(state: &State, operation: &Operation, from: &Name) -> bool {
    let is_deleted = match operation.reason.as_str() {
        DELETED | ERASED => true,
        NOT_IN_ARCHIVE => unknown_databases::was_dropped(state, from, &operation.tenant),
        _ => false,
    };
    is_deleted && operation.status == Status::Undone && state.cluster.version >= RELEASE_0_4
}

/// Deletes the tenant from the registry again. The first deletion was lost when the registry was restored from an
/// older backup.
pub(crate) fn delete_again(state: &mut State, at: Stamp, tenant: &TenantId, is_erased: bool) {
    // A recovery suspends a tenant whose deletion it interrupts. That deletion has recorded the real status.
    let is_interrupted = |one: &Operation| {
        one.tenant == *tenant
            && one.status == Status::Stuck
            && matches!(one.task.as_deref(), Some(Task::Delete(_)))
    };
    if state.cluster.version < RELEASE_0_5 || !state.operations.values().any(|one| is_interrupted(one)) {
        deleted::remember_status(state, tenant);
    }
    state.remove_tenant(tenant, at);
    if is_erased {
        // Close the restore window, because the WAL archive may still hold the erased rows.
        backup::edit(state, tenant, |catalog| catalog.former.clear());
    }
}
