//! Handles a special case after the registry is restored from a backup: when that backup was taken, a tenant was being
//! recovered from a lost group onto a target group.
//!
//! The restored registry does not know whether the recovery finished. It abandons the recovery, and leaves the tenant
//! `provisioning` on the target group. If the target is lost too, the tenant's data is in the target's WAL archive, or
//! else in the archive of the group that was lost first.

use super::{Purpose, Restore, window};
use crate::ids::{Stamp, TenantId};
use crate::machine::operation::{self, Operation, Task};
use crate::machine::state::State;
use crate::relocation::unknown_databases;
use crate::tenant::{Status, Tenant};
use crate::values::Name;

/// A recovery that ended without a known result.
pub(crate) struct Interrupted<'a> {
    pub started: Stamp,
    /// The group that was lost first.
    pub from: &'a Name,
    /// The tenant's status before the recovery.
    pub status: Status,
}

/// The tenant's last recovery that was interrupted.
pub(super) fn last<'a>(state: &'a State, tenant: &TenantId) -> Option<Interrupted<'a>> {
    let is_abandoned =
        |o: &Operation| o.tenant == *tenant && o.status == operation::Status::Stuck && o.has_ended();
    let abandoned = state.operations.values().filter(|o| is_abandoned(o));
    let recoveries = abandoned.filter_map(|o| match o.task.as_deref() {
        Some(Task::Restore(Restore { purpose: Purpose::Recover { from, status }, .. })) => {
            Some(Interrupted { started: o.created, from, status: *status })
        }
        _ => None,
    });
    recoveries.max_by_key(|recovery| recovery.started)
}

/// The interrupted recovery that has left this tenant `provisioning`.
pub(crate) fn of<'a>(state: &'a State, tenant: &Tenant) -> Option<Interrupted<'a>> {
    let is_left = tenant.status == Status::Provisioning && tenant.operation.is_none();
    if !is_left || !unknown_databases::is_search_needed(state) {
        return None;
    }
    last(state, &tenant.id)
}

/// Records that the tenant arrived on its group when the interrupted recovery began, and restores the tenant's status.
/// The tenant can then be recovered like any other tenant. Call this function only if the tenant's group is lost.
pub(crate) fn settle(state: &mut State, at: Stamp, id: &TenantId) {
    let Some(found) = state.tenant(id).ok().and_then(|tenant| of(state, tenant)) else {
        return;
    };
    let (started, from, status) = (found.started, found.from.clone(), found.status);
    window::depart(state, started, id, &from);
    // This call cannot fail, because the tenant exists.
    let _ = state.set_status(id, at, status);
}

/// Whether the tenant's last arrival on a group is only an assumption that [`settle`] recorded. If so, the tenant's
/// database may never have reached that group.
pub(crate) fn is_arrival_assumed(state: &State, id: &TenantId) -> bool {
    last(state, id).is_some_and(|recovery| window::arrival(state, id) == Some(recovery.started))
}
