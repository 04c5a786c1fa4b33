//! Decides which waiting tenants of the maintenance runs can be maintained now.

use std::collections::{BTreeMap, BTreeSet};

use super::{Run, open};
use crate::ids::{MaintenanceId, TenantId};
use crate::machine::state::State;
use crate::tenant::Tenant;
use crate::values::Name;

/// The tenants whose maintenance can begin now. Tenants of older runs come first. Each run limits how many tenants are
/// maintained at once on a group. Tenants of other runs count towards that limit too.
pub fn due(state: &State) -> Vec<(MaintenanceId, TenantId)> {
    let mut runs: Vec<&Run> = open(state).collect();
    runs.sort_by_key(|run| run.started);
    let mut busy: BTreeSet<&TenantId> = runs.iter().flat_map(|run| run.running.keys()).collect();
    let mut load: BTreeMap<&Name, u32> = BTreeMap::new();
    for tenant in busy.iter().filter_map(|id| state.tenants.get(*id)) {
        *load.entry(&tenant.placement.group).or_default() += 1;
    }
    let mut due = Vec::new();
    for run in runs {
        for tenant in run.waiting.iter().filter_map(|id| state.tenants.get(id)) {
            let running = load.entry(&tenant.placement.group).or_default();
            if *running < run.per_group && obstacle(state, tenant).is_none() && busy.insert(&tenant.id) {
                *running += 1;
                due.push((run.id.clone(), tenant.id.clone()));
            }
        }
    }
    due
}

/// Why a tenant's maintenance cannot begin, even if its group has a free slot. Other tenants go first in the meantime.
pub fn obstacle(state: &State, tenant: &Tenant) -> Option<String> {
    if let Some(operation) = &tenant.operation {
        return Some(format!("waits for operation {operation}"));
    }
    let primary = &state.groups.get(&tenant.placement.group)?.primary;
    let is_silent = state.is_silent(primary);
    is_silent.then(|| format!("waits for agent {primary}, which does not report"))
}
