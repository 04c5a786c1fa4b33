//! The commands that start, advance, cancel and retry maintenance runs.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::task::Maintain;
use super::{Job, Kind, OPEN_MAX, Outcome, Run, TenantResult, edit, get, open};
use crate::access::role::Action::ChangeTenant;
use crate::cluster::version::RELEASE_0_3;
use crate::group::external::features::{self, Feature};
use crate::ids::{MaintenanceId, OperationId, Stamp, TenantId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::command::{Answer, Description, Effect, Requirement};
use crate::machine::operation::{self, Cancel, Goal};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::schema::migration::migrate::is_in_use;

/// The error code in the result of a tenant whose maintenance could not begin.
const NOT_STARTED: &str = "MAINTENANCE_NOT_STARTED";

/// The commands of this module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum MaintenanceCommand {
    Start(Start),
    Cancel(Manage),
    Retry(Manage),
    Begin(Begin),
    EndCheck(EndCheck),
}

/// Starts a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub id: MaintenanceId,
    pub job: Job,
    pub per_group: u32,
    pub tenants: Vec<TenantId>,
}

/// Names the run to cancel or retry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manage {
    pub id: MaintenanceId,
    /// The run's tenant, if it has exactly one (see [`Run::only_tenant`]). A caller who is limited to that tenant may
    /// manage the run.
    pub only_tenant: Option<TenantId>,
}

/// The controller's command to start maintaining a waiting tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Begin {
    pub id: MaintenanceId,
    pub tenant: TenantId,
    /// The id for the tenant's operation. An integrity check has no operation, and ignores this id.
    pub operation: OperationId,
}

/// The controller's command to record the result of a tenant's integrity check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EndCheck {
    pub id: MaintenanceId,
    pub tenant: TenantId,
    pub result: TenantResult,
}

impl MaintenanceCommand {
    #[rustfmt::skip]
    pub(crate) fn describe(&self) -> Description<'_> {
        match self {
            MaintenanceCommand::Start(command) => {
                let requirement = Requirement::Action(ChangeTenant, command.only_tenant());
                Description::new(RELEASE_0_3, "maintenance.start", requirement, Effect::Tenants(&command.tenants))
                    .implies_if(&["integrity.check"], command.job.kind == Kind::Check)
                    .detail(move || format!("{}; tenants: {}", command.job.summary(), command.tenants.len()))
            }
            MaintenanceCommand::Cancel(command) => command.describe("maintenance.cancel"),
            MaintenanceCommand::Retry(command) => command.describe("maintenance.retry").implies(&["maintenance.start"]),
            MaintenanceCommand::Begin(command) =>
                Description::new(RELEASE_0_3, "maintenance.begin", Requirement::Controller, Effect::Plain)
                    .detail(move || command.id.to_string()),
            MaintenanceCommand::EndCheck(command) =>
                Description::new(RELEASE_0_3, "maintenance.end_check", Requirement::Controller, Effect::Plain)
                    .detail(move || format!("{}: {}", command.id, command.result.detail)),
        }
    }

    pub(crate) fn apply(
        self,
        state: &mut State,
        at: Stamp,
        actor: &str,
    ) -> Result<(Change, Answer), Refusal> {
        let (id, change) = match self {
            MaintenanceCommand::Start(command) => (command.id.clone(), start(state, at, actor, command)?),
            MaintenanceCommand::Cancel(command) => (command.id.clone(), cancel(state, at, &command)?),
            MaintenanceCommand::Retry(command) => (command.id.clone(), retry(state, at, &command)?),
            MaintenanceCommand::Begin(command) => (command.id.clone(), begin(state, at, command)?),
            MaintenanceCommand::EndCheck(command) => (command.id.clone(), end_check(state, at, command)?),
        };
        Ok((change, Answer::Maintenance(id)))
    }
}

impl Start {
    /// The run's tenant, if it has exactly one.
    pub fn only_tenant(&self) -> Option<&TenantId> {
        self.tenants.first().filter(|_| self.tenants.len() == 1)
    }
}

impl Manage {
    fn describe(&self, audit_name: &'static str) -> Description<'_> {
        let requirement = Requirement::Action(ChangeTenant, self.only_tenant.as_ref());
        Description::new(RELEASE_0_3, audit_name, requirement, Effect::Maintenance(&self.id))
    }
}

/// Refuses if this kind of maintenance cannot run on the tenant.
fn check_possible(state: &State, kind: Kind, tenant: &TenantId) -> Result<(), Refusal> {
    check_in_use(state, tenant)?;
    let group = state.group(&state.tenant(tenant)?.placement.group)?;
    match kind {
        Kind::Check => features::require(state, &group.name, Feature::IntegrityChecks, "kind"),
        _ => operation::check_supported(state, &group.primary, Goal::Maintain),
    }
}

pub(super) fn check_in_use(state: &State, tenant: &TenantId) -> Result<(), Refusal> {
    let tenant = state.tenant(tenant)?;
    match is_in_use(tenant) {
        true => Ok(()),
        false => Err(tenant.wrong_state("only an active or a suspended tenant can be maintained")),
    }
}

fn check_capacity(state: &State) -> Result<(), Refusal> {
    match open(state).count() < OPEN_MAX {
        true => Ok(()),
        false => Err(Refusal::QueueFull { of: "maintenance".to_owned(), max: OPEN_MAX }),
    }
}

fn not_started(refusal: &Refusal) -> TenantResult {
    TenantResult::new(Outcome::Failed, NOT_STARTED, &refusal.to_string())
}

fn changed(id: &MaintenanceId, only_tenant: Option<&TenantId>) -> Change {
    Change { tenant: only_tenant.cloned(), ..Change::of(AuditResource::Maintenance(id.clone())) }
}

/// Starts a run. A tenant that cannot be maintained is marked as failed at once. If no tenant can be maintained, the
/// run is refused.
fn start(state: &mut State, at: Stamp, actor: &str, command: Start) -> Result<Change, Refusal> {
    if state.maintenance.contains_key(&command.id) {
        return Err(Refusal::AlreadyExists(format!("maintenance run {}", command.id)));
    }
    check_capacity(state)?;
    let change = changed(&command.id, command.only_tenant());
    let mut run = Run {
        id: command.id,
        job: command.job,
        per_group: command.per_group,
        waiting: command.tenants.iter().cloned().collect(),
        running: OrdMap::new(),
        results: OrdMap::new(),
        deleted: 0,
        warnings: OrdMap::new(),
        is_cancelled: false,
        actor: actor.to_owned(),
        started: at,
        ended: None,
    };
    let mut last_refusal = Refusal::field("tenants", "no active or suspended tenant matches");
    for tenant in &command.tenants {
        state.tenant(tenant)?;
        if let Err(refusal) = check_possible(state, run.job.kind, tenant) {
            run.record(tenant, not_started(&refusal));
            last_refusal = refusal;
        }
    }
    if run.waiting.is_empty() {
        return Err(last_refusal);
    }
    state.maintenance.insert(run.id.clone(), Arc::new(run));
    Ok(change)
}

fn cancel(state: &mut State, at: Stamp, command: &Manage) -> Result<Change, Refusal> {
    let run = get(state, &command.id)?;
    if run.ended.is_some() || run.is_cancelled {
        return Ok(Change::none());
    }
    let operations: Vec<OperationId> = run.running.values().flatten().cloned().collect();
    edit(state, at, &command.id, Run::stop);
    for operation in operations {
        // A queued operation may already have ended, as a result of an earlier cancellation in this loop.
        if state.operations.get(&operation).is_some_and(|known| !known.has_ended()) {
            let reason = format!("maintenance run {} was cancelled", command.id);
            operation::cancel(state, at, Cancel { operation, reason })?;
        }
    }
    Ok(changed(&command.id, command.only_tenant.as_ref()))
}

fn retry(state: &mut State, at: Stamp, command: &Manage) -> Result<Change, Refusal> {
    let run = get(state, &command.id)?;
    if run.is_cancelled && run.ended.is_none() {
        return Err(Refusal::field(
            "maintenance",
            "the run is still cleaning up after its cancellation; retry it when it has ended",
        ));
    }
    let unfinished = run.results.iter().filter(|(_, one)| one.outcome != Outcome::Done);
    let tenants: Vec<TenantId> = unfinished.map(|(tenant, _)| tenant.clone()).collect();
    if tenants.is_empty() {
        return Ok(Change::none());
    }
    if run.ended.is_some() {
        check_capacity(state)?;
    }
    edit(state, at, &command.id, |run| {
        run.is_cancelled = false;
        for tenant in tenants {
            run.results.remove(&tenant);
            run.waiting.insert(tenant);
        }
    });
    Ok(changed(&command.id, command.only_tenant.as_ref()))
}

fn begin(state: &mut State, at: Stamp, command: Begin) -> Result<Change, Refusal> {
    let Begin { id, tenant, operation } = command;
    let run = get(state, &id)?;
    if !run.waiting.contains(&tenant) {
        return Ok(Change::none());
    }
    let operation = (run.job.kind != Kind::Check).then_some(operation);
    let mut begun = state.clone();
    edit(&mut begun, at, &id, |run| {
        run.waiting.remove(&tenant);
        run.running.insert(tenant.clone(), operation.clone());
    });
    let change = check_possible(state, run.job.kind, &tenant).and_then(|()| match operation {
        Some(operation) => Maintain::start(&mut begun, at, run, &tenant, operation),
        None => Ok(Change::tenant(&tenant)),
    });
    match change {
        Ok(change) => {
            *state = begun;
            Ok(change)
        }
        Err(refusal) => {
            edit(state, at, &id, |run| run.record(&tenant, not_started(&refusal)));
            Ok(Change::tenant(&tenant))
        }
    }
}

fn end_check(state: &mut State, at: Stamp, command: EndCheck) -> Result<Change, Refusal> {
    let EndCheck { id, tenant, result } = command;
    if get(state, &id)?.running.get(&tenant) != Some(&None) {
        return Ok(Change::none());
    }
    edit(state, at, &id, |run| run.record(&tenant, result));
    Ok(Change::tenant(&tenant))
}
