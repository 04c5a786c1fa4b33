//! The operation that makes an adopted database refuse its old logins.

use serde::{Deserialize, Serialize};

use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::operation::task::{self, NewTask, Workflow};
use crate::machine::operation::{
    Executor, Goal, Kind, Operation, SchedulingOptions, StepResult, StepState, Task,
};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::isolation;

/// Seals a tenant. Sealing it again checks that the old logins are still refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub tenant: TenantId,
    pub operation: OperationId,
    /// Seals although an old login may be in use.
    pub force: bool,
    pub turn: SchedulingOptions,
}

/// A sealing in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Seal {
    pub force: bool,
}

pub(super) fn start(state: &mut State, at: Stamp, actor: &str, command: Start) -> Result<Change, Refusal> {
    // `check` runs only once the tenant is free, but no wait can make a tenant adopted.
    super::require(state, state.tenant(&command.tenant)?)?;
    let new = NewTask {
        id: command.operation,
        kind: Kind::Seal,
        tenant: command.tenant,
        task: Task::Seal(Seal { force: command.force }),
        steps: vec![(Goal::SealDatabase, Executor::Primary), (Goal::Audit, Executor::Primary)],
        turn: command.turn,
    };
    task::start(state, at, actor, new)
}

impl Workflow for Seal {
    fn check(&self, state: &State, tenant: &TenantId) -> Result<(), Refusal> {
        let tenant = state.tenant(tenant)?;
        super::require(state, tenant)?;
        super::check_in_effect(state, tenant)?;
        tenant.check_has_database()
    }

    fn step_done(
        &mut self,
        state: &mut State,
        at: Stamp,
        operation: &Operation,
        _result: Option<StepResult>,
    ) -> Result<(), Refusal> {
        if operation.is_running(Goal::SealDatabase)
            && let Some(adoption) = state.adoptions.get_mut(&operation.tenant)
        {
            adoption.sealed.get_or_insert(at);
            isolation::close_old_logins(state, at, &operation.tenant);
            state.edit_tenant(&operation.tenant, at, |_| Ok(()))?;
        }
        Ok(())
    }

    fn failure_warning(&self, operation: &Operation) -> Option<&'static str> {
        let warning =
            "the tenant is sealed, but its isolation check did not pass; see `reeve isolation report`";
        operation.is_running(Goal::Audit).then_some(warning)
    }

    fn stays_forward(&self, operation: &Operation) -> Option<(&'static str, &'static str)> {
        let is_sealed = operation.step(Goal::SealDatabase)?.state == StepState::Done;
        is_sealed.then_some(("sealed", "only `reeve tenant release` admits its old logins again"))
    }
}
