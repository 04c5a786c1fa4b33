//! The operation that sets the addresses from which a tenant's services may connect.

use serde::{Deserialize, Serialize};

use crate::group::external::features::{self, Feature};
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::operation::{self, DesiredChange, Kind, NewOperation, SchedulingOptions};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::{ALLOWLIST_MAX, Status, Tenant};
use crate::values::Cidr;

/// An order to let a tenant's services come from these, and from nowhere else.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetAllowlist {
    pub tenant: TenantId,
    pub operation: OperationId,
    pub etag: String,
    /// None: from where the fleet's default says.
    pub allowlist: Vec<Cidr>,
    #[serde(default, skip_serializing_if = "SchedulingOptions::is_plain")]
    pub turn: SchedulingOptions,
    /// It is meant, also when no session that is inside may stay.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_all: bool,
}

/// Opens the operation. The tenant's own list stays what it is until the doors are as they should be.
pub fn allow(state: &mut State, at: Stamp, actor: &str, order: SetAllowlist) -> Result<Change, Refusal> {
    if state.operations.contains_key(&order.operation) {
        return Err(Refusal::AlreadyExists(format!("operation {}", order.operation)));
    }
    let got = order.allowlist.len();
    if got > ALLOWLIST_MAX {
        let why = format!("has {got}; at most {ALLOWLIST_MAX} are allowed");
        return Err(Refusal::field("allowlist_cidrs", why));
    }
    let tenant = state.tenant(&order.tenant)?;
    tenant.check_etag(&order.etag)?;
    features::require_for(state, tenant, Feature::Allowlists, "allowlist_cidrs")?;
    if operation::is_free(state, tenant, order.turn)? {
        state.edit_tenant(&order.tenant, at, |tenant| hold(tenant, &order.operation))?;
    }
    let opening = NewOperation {
        id: order.operation.clone(),
        kind: Kind::Allow,
        tenant: order.tenant,
        wanted: Some(DesiredChange::Allowlist(order.allowlist)),
        priority: order.turn.priority,
    };
    let change = operation::open(state, at, actor, opening)?;
    operation::edit(state, &order.operation, |operation| {
        operation.ends_all = order.ends_all;
    });
    Ok(change)
}

/// It has its tenant now, if there are doors to change.
pub(crate) fn hold(tenant: &mut Tenant, operation: &OperationId) -> Result<(), Refusal> {
    if !matches!(tenant.status, Status::Active | Status::Suspended) {
        return Err(tenant.wrong_state("only an active or a suspended tenant has doors to change"));
    }
    tenant.operation = Some(operation.clone());
    Ok(())
}

/// The list that was wanted is the tenant's own.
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
