//! The operation that changes or removes a tenant's own database settings.
//!
//! Only PostgreSQL can tell whether a value is valid. So the registry stores the change after the agent has applied it.

use serde::{Deserialize, Serialize};

use crate::backup;
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::operation::task::{self, NewTask, Workflow};
use crate::machine::operation::{Executor, Goal, Kind, Operation, SchedulingOptions, StepResult, Task};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::adoption;
use crate::tenant::database_settings::DatabaseSettings;
use crate::tenant::profile::arrival;

/// Starts a change of database settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub tenant: TenantId,
    pub operation: OperationId,
    pub etag: String,
    /// An empty value removes the setting. Other settings stay as they are.
    pub changes: DatabaseSettings,
}

/// A change of database settings in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Configure {
    pub changes: DatabaseSettings,
}

impl Start {
    /// The detail for this command's audit record.
    pub(crate) fn summary(&self) -> String {
        let changes: Vec<String> =
            self.changes.iter().map(|(name, value)| format!("{name}={value}")).collect();
        format!("database settings {}", changes.join("; "))
    }
}

pub(crate) fn start(state: &mut State, at: Stamp, actor: &str, command: Start) -> Result<Change, Refusal> {
    let tenant = state.tenant(&command.tenant)?;
    tenant.check_etag(&command.etag)?;
    // Check the standbys' agents too, because one of them may have to finish or undo the step.
    let (group, step) = (state.group(&tenant.placement.group)?, Goal::ChangeSettings.as_str());
    if let Some(why) = group.missing_capability(state, step, "to change a tenant's database settings") {
        return Err(Refusal::field("tenant.database_settings", why));
    }
    let new = NewTask {
        id: command.operation,
        kind: Kind::Configure,
        tenant: command.tenant,
        task: Task::Configure(Configure { changes: command.changes }),
        steps: vec![(Goal::ChangeSettings, Executor::Primary)],
        turn: SchedulingOptions::default(),
    };
    task::start(state, at, actor, new)
}

impl Workflow for Configure {
    fn check(&self, state: &State, tenant: &TenantId) -> Result<(), Refusal> {
        let tenant = state.tenant(tenant)?;
        adoption::check_in_effect(state, tenant)?;
        tenant.check_has_database()
    }

    fn step_done(
        &mut self,
        state: &mut State,
        at: Stamp,
        operation: &Operation,
        _result: Option<StepResult>,
    ) -> Result<(), Refusal> {
        if !operation.is_running(Goal::ChangeSettings) {
            return Ok(());
        }
        arrival::record(state, &operation.tenant, &self.changes);
        let changed = self.changes.keys().map(|name| (name.clone(), at));
        backup::edit(state, &operation.tenant, |catalog| catalog.settings_changed.extend(changed));
        state.edit_tenant(&operation.tenant, at, |_| Ok(())).map(drop)
    }
}
