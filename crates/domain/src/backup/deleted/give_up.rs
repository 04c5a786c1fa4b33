//! Gives up a tenant, which means deleting a tenant whose group is lost. This frees the tenant's slug and other claims
//! for reuse. Only the registry's state changes: no agent runs a step.

use serde::{Deserialize, Serialize};

use crate::backup::deleted;
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::operation;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::relocation::whole_server;

/// Deletes a tenant of a fenced group without dropping its database. The tenant's backups are kept, as they are after
/// any deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GiveUp {
    pub tenant: TenantId,
    pub operation: OperationId,
    pub etag: String,
    /// The tenant's slug, typed as confirmation.
    pub confirm: String,
}

pub(crate) fn give_up(state: &mut State, at: Stamp, actor: &str, command: GiveUp) -> Result<Change, Refusal> {
    let tenant = state.tenant(&command.tenant)?.clone();
    tenant.check_etag(&command.etag)?;
    tenant.check_confirmed(&command.confirm)?;
    tenant.check_not_held()?;
    let group = &tenant.placement.group;
    if !state.group(group)?.fenced {
        let next = format!("its group is not fenced; if it is lost, run `reeve group fence {group}`");
        return Err(tenant.wrong_state(&next));
    }
    if whole_server::tenants(state, group).any(|id| *id == tenant.id) {
        // Released wording. Users see: "its database is being recovered with its group's server; wait for the
        // recovery".
        return Err(tenant.wrong_state("its group is being recovered with it; wait for that"));
    }
    operation::abandon(state, at, "its tenant was given up", |o| o.tenant == tenant.id);
    deleted::remember_status(state, &tenant.id);
    crate::tenant::adoption::record_left(state, &tenant.id, false);
    let proof =
        format!("given up with group {group}; whether its hosts still hold the database was not checked");
    operation::release_at_once(state, at, actor, command.operation, &tenant, proof)
}
