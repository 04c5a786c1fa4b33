//! Records which tenants the steps have changed, removed or verified. The isolation check needs to know.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::TenantId;
use reeve_domain::machine::operation::Goal;
use tokio::time::Instant;

use super::StepExecutor;

impl StepExecutor {
    /// The tenants for which this agent process has received orders. The value is true if a step has since verified
    /// that the tenant is gone.
    pub fn ordered(&self) -> BTreeMap<TenantId, bool> {
        self.ordered.lock().clone()
    }

    /// Clears the tenants that [`Self::ordered`] and [`Self::take_proved`] return. Call this when another member of
    /// the group may have changed those tenants.
    pub fn forget_orders(&self) {
        self.ordered.lock().clear();
        self.proved.lock().clear();
    }

    /// Tenants whose isolation a step has verified since the last call.
    pub fn take_proved(&self) -> BTreeSet<TenantId> {
        std::mem::take(&mut *self.proved.lock())
    }

    /// Tenants on which a step ran at any time after `since`.
    pub fn touched_since(&self, since: Instant) -> BTreeSet<TenantId> {
        let tenants = self.tenants.lock();
        let touched = tenants
            .iter()
            .filter(|(_, tenant_lock)| tenant_lock.is_being_modified() || *tenant_lock.ended.lock() >= since);
        let pitr = self.backups.iter().flat_map(|services| &services.pitr);
        let arrivals = pitr.flat_map(|pitr| pitr.arrivals());
        touched.map(|(id, _)| id.clone()).chain(arrivals).collect()
    }

    /// Records what the isolation check needs to know about a successful step.
    pub(super) fn note_reached(&self, goal: Goal, undo: bool, tenant: &TenantId) {
        match goal {
            // Record that the tenant was removed. Otherwise the isolation check would treat it as missing until the
            // registry reports it as deleted.
            Goal::ProveAbsence => drop(self.ordered.lock().insert(tenant.clone(), true)),
            // A successful move drops the roles on the source group, and a failed move drops them on the target
            // group. Either way, the tenant is on another group.
            Goal::DropRoles | Goal::RemoveCopy => drop(self.ordered.lock().remove(tenant)),
            Goal::CreateRoles | Goal::AdoptDatabase if undo => drop(self.ordered.lock().remove(tenant)),
            Goal::Probe if !undo => drop(self.proved.lock().insert(tenant.clone())),
            _ => {}
        }
    }
}
