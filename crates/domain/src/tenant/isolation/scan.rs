//! The operation that checks one tenant's isolation on demand.

use serde::{Deserialize, Serialize};

use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::operation::{self, Kind, NewOperation, SchedulingOptions};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::{Status, Tenant};

/// Starts a check of one tenant's isolation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scan {
    pub tenant: TenantId,
    pub operation: OperationId,
    #[serde(default, skip_serializing_if = "SchedulingOptions::is_plain")]
    pub turn: SchedulingOptions,
}

/// Opens the operation. While the scan runs, the tenant stays available to clients, but no other operation can begin
/// on it.
pub fn scan(state: &mut State, at: Stamp, actor: &str, command: Scan) -> Result<Change, Refusal> {
    if state.operations.contains_key(&command.operation) {
        return Err(Refusal::AlreadyExists(format!("operation {}", command.operation)));
    }
    if operation::is_free(state, state.tenant(&command.tenant)?, command.turn)? {
        state.edit_tenant(&command.tenant, at, |tenant| hold(tenant, &command.operation))?;
    }
    let opening = NewOperation {
        id: command.operation,
        kind: Kind::Scan,
        tenant: command.tenant,
        wanted: None,
        priority: command.turn.priority,
    };
    operation::open(state, at, actor, opening)
}

/// Locks the tenant for the operation. Refuses unless the tenant is active or suspended.
pub(crate) fn hold(tenant: &mut Tenant, operation: &OperationId) -> Result<(), Refusal> {
    if !matches!(tenant.status, Status::Active | Status::Suspended) {
        return Err(tenant.wrong_state("only an active or a suspended tenant can be scanned"));
    }
    tenant.operation = Some(operation.clone());
    Ok(())
}
