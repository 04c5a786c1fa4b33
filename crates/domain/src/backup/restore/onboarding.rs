//! Handles a special case after the registry is restored from a backup: when that backup was taken, a tenant was still
//! being created.
//!
//! The creation may have finished after that backup, and the tenant may have been in use since. So the recovery of the
//! tenant's group looks for the tenant's database, and activates the tenant if that database is complete.

use crate::machine::operation::{self, Kind, Operation};
use crate::machine::state::State;
use crate::relocation::unknown_databases;
use crate::schema::migration::versions;
use crate::tenant::{Status, Tenant};

/// Whether the tenant's creation began before the registry's last restore, and has no known result. A clone or an
/// import does not count, because its database may hold data that was never verified or masked.
pub(crate) fn is_unresolved(state: &State, tenant: &Tenant) -> bool {
    let Some(restore) = state.revision_bumps.last().filter(|_| unknown_databases::is_search_needed(state))
    else {
        return false;
    };
    let is_its_creation = |o: &Operation| {
        use operation::Status::{Queued, Running, Stuck};
        o.tenant == tenant.id
            && o.kind == Kind::Onboard
            && o.task.is_none()
            && o.entered < Some(restore.from)
            // `Stuck` counts too, because the first attempt to recover the tenant abandons the creation and leaves it
            // `Stuck`.
            && matches!(o.status, Queued | Running | Stuck)
    };
    let (_, status) = super::origin(state, tenant);
    status == Status::Provisioning && state.operations.values().any(|o| is_its_creation(o))
}

/// Returns an error message if the recovered database lacks some of the migrations that a new tenant gets.
pub(super) fn obstacle(state: &State, tenant: &Tenant) -> Option<String> {
    (tenant.schema.applied < versions::for_onboarding(state, tenant).max(1)).then(|| {
        format!(
            "the tenant was being created, and its database lacks some migrations; to use the database anyway, run \
             `reeve tenant reclaim {} {}`",
            tenant.id, tenant.slug
        )
    })
}
