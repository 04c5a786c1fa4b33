//! Drift checks. A check compares a tenant's database with a reference database that is built from the migration files
//! of the tenant's version.

use serde::{Deserialize, Serialize};

use super::migrate::is_in_use;
use super::versions;
use crate::cluster::version::RELEASE_0_5;
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::operation::task::{self, NewTask, StepResult, Task, Workflow};
use crate::machine::operation::{
    Executor, Goal, Kind, Operation, PREEMPTED, Priority, SchedulingOptions, Status,
};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::schema::{Channel, Migration, Push};
use crate::text::clip;
use crate::values::Name;

/// The maximum number of differences that are stored for one tenant.
pub const DIFFERENCES_MAX: usize = 32;
const LINE_BYTES_MAX: usize = 300;

/// The result of a drift check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Checked {
    pub version: u32,
    /// The first differences, up to [`DIFFERENCES_MAX`].
    pub differences: Vec<String>,
    pub count: u32,
}

/// A tenant's last check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LastCheck {
    pub at: Stamp,
    /// The result of the last check that succeeded.
    pub found: Checked,
    /// Why the last check failed. Empty if it succeeded.
    pub error: String,
}

impl LastCheck {
    pub fn has_drift(&self) -> bool {
        self.found.count > 0
    }
}

/// An order to queue checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Request {
    Channel(Name),
    Tenant(TenantId),
    /// The tenants whose daily check is due.
    Scheduled(Vec<TenantId>),
}

pub(super) fn request(state: &mut State, order: &Request) -> Result<Change, Refusal> {
    let (tenants, change): (Vec<TenantId>, Change) = match order {
        Request::Channel(name) => {
            versions::pushed(state, name)?;
            let tenants = state.tenants.values().filter(|t| t.schema.channel == *name && is_in_use(t));
            let tenants = tenants.filter(|t| !state.migrations.leaves_out(&t.id));
            (tenants.map(|t| t.id.clone()).collect(), Change::of(AuditResource::Channel(name.clone())))
        }
        Request::Tenant(id) => {
            CheckDrift::default().check(state, id)?;
            (vec![id.clone()], Change::tenant(id))
        }
        Request::Scheduled(ids) => {
            let known = ids.iter().filter(|id| state.tenants.contains_key(*id));
            (known.cloned().collect(), Change::of(AuditResource::Channels))
        }
    };
    state.migrations.drift_requests.extend(tenants);
    Ok(change)
}

/// Queues checks of the tenants that have run the old text of a file which `push` repairs, because the new text may
/// build other objects. `repaired` is the channel after the push, and must not have been stored yet.
pub(in crate::schema) fn request_after_repair(state: &mut State, push: &Push, repaired: &Channel) {
    let Some(stored) = state.schemas.get(&push.channel).filter(|_| state.cluster.version >= RELEASE_0_5)
    else {
        return;
    };
    let is_repaired = |(old, new): (&Migration, &Migration)| {
        push.repair.contains(&old.name) && old.file.checksum != new.file.checksum
    };
    let Some(first) = stored.versions.iter().zip(&repaired.versions).position(is_repaired) else {
        return;
    };
    let of_channel = state.tenants.values().filter(|t| t.schema.channel == push.channel && is_in_use(t));
    let applied = of_channel.filter(|t| versions::highest(state, t) as usize > first);
    let tenants: Vec<TenantId> = applied.map(|t| t.id.clone()).collect();
    state.migrations.drift_requests.extend(tenants);
}

/// The controller's command to start a queued check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub tenant: TenantId,
    pub operation: OperationId,
}

pub(super) fn start(state: &mut State, at: Stamp, actor: &str, command: Start) -> Result<Change, Refusal> {
    let is_running = |open: &Operation| open.kind == Kind::CheckDrift && open.tenant == command.tenant;
    if !state.migrations.drift_requests.contains(&command.tenant) || state.open_operations().any(is_running) {
        return Ok(Change::none());
    }
    let new = NewTask {
        id: command.operation,
        kind: Kind::CheckDrift,
        tenant: command.tenant.clone(),
        task: Task::CheckDrift(CheckDrift::default()),
        steps: vec![(Goal::CheckDrift, Executor::Primary)],
        turn: SchedulingOptions { queue: true, priority: Priority::Background },
    };
    let mut started = state.clone();
    match task::start(&mut started, at, actor, new) {
        Ok(change) => {
            *state = started;
            Ok(change)
        }
        Err(refusal @ Refusal::QueueFull { .. }) => Err(refusal),
        Err(refusal) => {
            record(state, at, &command.tenant, Err(&refusal.to_string()));
            Ok(Change::tenant(&command.tenant))
        }
    }
}

/// The task of the operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckDrift {}

impl Workflow for CheckDrift {
    fn check(&self, state: &State, tenant: &TenantId) -> Result<(), Refusal> {
        let tenant = state.tenant(tenant)?;
        if !is_in_use(tenant) {
            return Err(tenant.wrong_state("only an active or a suspended tenant can be checked"));
        }
        versions::pushed(state, &tenant.schema.channel).map(drop)
    }

    fn step_done(
        &mut self,
        state: &mut State,
        at: Stamp,
        operation: &Operation,
        result: Option<StepResult>,
    ) -> Result<(), Refusal> {
        match result {
            Some(StepResult::DriftChecked(found)) => record(state, at, &operation.tenant, Ok(found)),
            _ if operation.status == Status::Undoing => {}
            _ => return Err(task::missing_result()),
        }
        Ok(())
    }

    /// Records a failed check. If another operation preempted the check, nothing is recorded, and the request for the
    /// check stays queued.
    fn ended(&self, state: &mut State, at: Stamp, operation: &Operation) {
        if operation.status != Status::Done && operation.reason != PREEMPTED {
            record(state, at, &operation.tenant, Err(&operation.detail));
        }
    }
}

fn record(state: &mut State, at: Stamp, tenant: &TenantId, result: Result<Checked, &str>) {
    state.migrations.drift_requests.remove(tenant);
    if !state.tenants.contains_key(tenant) {
        return;
    }
    let schema = state.migrations.edit(tenant);
    let (found, error) = match result {
        Ok(found) => {
            let lines = found.differences.iter().take(DIFFERENCES_MAX);
            let differences = lines.map(|line| clip(line, LINE_BYTES_MAX)).collect();
            (Checked { differences, ..found }, "")
        }
        Err(error) => {
            let before = schema.drift.take().map(|last| last.found);
            (before.unwrap_or_default(), if error.is_empty() { "it was cancelled" } else { error })
        }
    };
    let error = clip(error, LINE_BYTES_MAX);
    schema.drift = Some(LastCheck { at, found, error });
}
