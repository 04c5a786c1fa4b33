//! The operation that sets the addresses from which a tenant's services may connect.

use serde::{Deserialize, Serialize};

use crate::group::external::features::{self, Feature};
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::operation::{self, DesiredChange, Kind, NewOperation, SchedulingOptions};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::{ALLOWLIST_MAX, Status, Tenant};
use crate::values::Cidr;

/// Sets the only addresses from which a tenant's services may connect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetAllowlist {
    pub tenant: TenantId,
    pub operation: OperationId,
    pub etag: String,
    /// The allowed addresses. An empty list means that the fleet's default allowlist applies.
    pub allowlist: Vec<Cidr>,
    #[serde(default, skip_serializing_if = "SchedulingOptions::is_plain")]
    pub turn: SchedulingOptions,
    /// Apply the list even if that disconnects every session.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_all: bool,
}

/// Opens the operation. The tenant's stored list changes only after the HBA rules have been updated.
pub fn allow(state: &mut State, at: Stamp, actor: &str, command: SetAllowlist) -> Result<Change, Refusal> {
    if state.operations.contains_key(&command.operation) {
        return Err(Refusal::AlreadyExists(format!("operation {}", command.operation)));
    }
    let got = command.allowlist.len();
    if got > ALLOWLIST_MAX {
        let why = format!("has {got}; at most {ALLOWLIST_MAX} are allowed");
        return Err(Refusal::field("allowlist_cidrs", why));
    }
    let tenant = state.tenant(&command.tenant)?;
    tenant.check_etag(&command.etag)?;
    features::require_for(state, tenant, Feature::Allowlists, "allowlist_cidrs")?;
    if operation::is_free(state, tenant, command.turn)? {
        state.edit_tenant(&command.tenant, at, |tenant| hold(tenant, &command.operation))?;
    }
    let opening = NewOperation {
        id: command.operation.clone(),
        kind: Kind::Allow,
        tenant: command.tenant,
        wanted: Some(DesiredChange::Allowlist(command.allowlist)),
        priority: command.turn.priority,
    };
    let change = operation::open(state, at, actor, opening)?;
    operation::edit(state, &command.operation, |operation| {
        operation.ends_all = command.ends_all;
    });
    Ok(change)
}

/// Locks the tenant for the operation. Fails unless the tenant is active or suspended.
pub(crate) fn hold(tenant: &mut Tenant, operation: &OperationId) -> Result<(), Refusal> {
    if !matches!(tenant.status, Status::Active | Status::Suspended) {
        // Released wording. Users see: "can have its allowlist changed".
        return Err(tenant.wrong_state("only an active or a suspended tenant has doors to change"));
    }
    tenant.operation = Some(operation.clone());
    Ok(())
}

/// Stores the new allowlist in the tenant's row.
pub(crate) fn keep(
    state: &mut State,
    at: Stamp,
    tenant: &TenantId,
    wanted: Option<&DesiredChange>,
) -> Result<(), Refusal> {
    let Some(DesiredChange::Allowlist(allowlist)) = wanted else {
        return Ok(());
    };
    let keep = state.edit_tenant(tenant, at, |tenant| {
        tenant.allowlist.clone_from(allowlist);
        Ok(())
    });
    keep.map(drop)
}
