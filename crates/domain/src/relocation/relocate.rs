//! The operation that moves a tenant to another group, by dump and restore.
//!
//! ```text
//! target: roles, an empty database, HBA rules                load ─► swap ─► checks ─┐
//! source:                   └─► freeze_writes ─► take_backup ─┘                      │
//! source:             confirm_freeze ◄───────────────────────────────────────────────┘
//!                     switch_group: clients follow, and there is no way back
//! source:                   └─► close, keep the database under another name, drop the roles
//! ```

use serde::{Deserialize, Serialize};

use crate::backup::take::Take;
use crate::backup::{self, BackupRef, KeptDatabase, differences, policy, window};
use crate::group::{self, Group};
use crate::ids::{OperationId, Stamp, TenantId};
use crate::operation::task::{self, NewTask, Workflow};
use crate::operation::{
    Executor, Goal, Kind, Operation, SchedulingOptions, StepResult, StepState, Task, supports,
};
use crate::refusal::Refusal;
use crate::state::{Change, State};
use crate::tenant::Tenant;
use crate::values::Name;
use crate::version;

/// Starts a move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub tenant: TenantId,
    pub operation: OperationId,
    /// A group, or else a region. `None`: the region that it is in.
    pub to: Option<Name>,
    pub turn: SchedulingOptions,
    /// Continues even if the loaded database differs from its source.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_differences: bool,
}

/// A move in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Move {
    pub from: Name,
    pub to: Name,
    pub take: Take,
    /// Continues even if the loaded database differs from its source.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_differences: bool,
}

pub(crate) fn start(state: &mut State, at: Stamp, actor: &str, order: Start) -> Result<Change, Refusal> {
    let tenant = state.tenant(&order.tenant)?;
    crate::integrity::guard::check_source(state, tenant)?;
    let task = Move {
        from: tenant.placement.group.clone(),
        to: choose_target(state, tenant, order.to.as_ref())?,
        take: Take::new(state, tenant, &order.operation, backup::Kind::Manual)?,
        accept_differences: order.accept_differences,
    };
    if task.accept_differences {
        differences::check_supported(state, &task.to)?;
    }
    let (source, target) = (&task.from, &task.to);
    let mut steps = vec![
        (Goal::CreateRoles, target),
        (Goal::CreateDatabase, target),
        (Goal::OpenDoors, target),
        (Goal::FreezeWrites, source),
        (Goal::TakeBackup, source),
        (Goal::LoadDatabase, target),
        (Goal::SwapDatabase, target),
        (Goal::Probe, target),
        (Goal::Audit, target),
        (Goal::ConfirmFreeze, source),
        (Goal::SwitchGroup, target),
        (Goal::CloseDoors, source),
        (Goal::RetireDatabase, source),
        (Goal::DropRoles, source),
        (Goal::DropSideDatabase, target),
    ];
    if !can_confirm_freeze(state, state.group(source)?) {
        steps.retain(|(goal, _)| *goal != Goal::ConfirmFreeze);
    }
    let new = NewTask {
        id: order.operation,
        kind: Kind::Move,
        tenant: order.tenant,
        steps: steps
            .into_iter()
            .map(|(goal, group)| (goal, Executor::PrimaryOf(group.clone())))
            .collect(),
        task: Task::Move(task),
        turn: order.turn,
    };
    task::start(state, at, actor, new)
}

/// Whether every member of the source supports the step: a failover may make any of them the primary.
fn can_confirm_freeze(state: &State, source: &Group) -> bool {
    let is_able = |member| supports(member, Goal::ConfirmFreeze);
    state.cluster.version >= version::RELEASE_0_2 && source.members.iter().all(is_able)
}

/// The named group, or the one in the named region that has the fewest tenants.
fn choose_target(state: &State, tenant: &Tenant, to: Option<&Name>) -> Result<Name, Refusal> {
    let refuse = |why: String| Refusal::field("to", why);
    if let Some(group) = to.and_then(|name| state.groups.get(name)) {
        return check_target(state, tenant, group)
            .map(|()| group.name.clone())
            .map_err(refuse);
    }
    let region = to.unwrap_or(&state.group(&tenant.placement.group)?.region);
    if !state.regions.contains_key(region) {
        return Err(refuse(format!(
            "no group or region {region}; `reeve group ls` lists them"
        )));
    }
    if !tenant.regions.contains(region) {
        let allowed: Vec<_> = tenant.regions.iter().map(Name::as_str).collect();
        let allowed = allowed.join(", ");
        return Err(refuse(format!(
            "tenant {} does not allow region {region}, only {allowed}",
            tenant.slug
        )));
    }
    let others = state
        .groups
        .values()
        .filter(|g| g.region == *region && g.name != tenant.placement.group);
    let mut others: Vec<&Group> = others.collect();
    others.sort_by_key(|group| state.databases_in(&group.name) + arrivals(state, &group.name));
    let mut obstacles = Vec::new();
    for group in others {
        match check_target(state, tenant, group) {
            Ok(()) => return Ok(group.name.clone()),
            Err(why) => obstacles.push(why),
        }
    }
    obstacles.truncate(3);
    obstacles.insert(
        0,
        format!(
            "region {region} has no other group that can take tenant {}",
            tenant.slug
        ),
    );
    Err(refuse(obstacles.join("; ")))
}

/// Checks that the tenant fits the target, and that the target's PostgreSQL is not older than the source's.
pub(super) fn check_target(state: &State, tenant: &Tenant, target: &Group) -> Result<(), String> {
    group::check_fits(state, tenant, &target.name)?;
    match (
        state
            .groups
            .get(&tenant.placement.group)
            .and_then(Group::major_version),
        target.major_version(),
    ) {
        (Some(from), Some(to)) if to < from => Err(format!(
            "group {} runs PostgreSQL {to}, which cannot load a dump of version {from}",
            target.name
        )),
        _ => Ok(()),
    }
}

/// The number of unfinished moves to a group.
fn arrivals(state: &State, group: &Name) -> usize {
    let arrives = |o: &&Operation| matches!(o.task.as_deref(), Some(Task::Move(task)) if task.to == *group);
    state.open_operations().filter(arrives).count()
}

/// Whether a tenant is moving from or to a group, and so may have a database there without being placed there.
pub fn involves(state: &State, tenant: &TenantId, group: &Name) -> bool {
    let task = state
        .holder(tenant)
        .and_then(|operation| operation.task.as_deref());
    match task {
        Some(Task::Move(task)) => [&task.from, &task.to].contains(&group),
        Some(Task::MoveBack(task)) => [&task.from, &task.to].contains(&group),
        Some(Task::TrialLoad(task)) => task.to == *group,
        _ => false,
    }
}

impl Workflow for Move {
    fn check(&self, state: &State, tenant: &TenantId) -> Result<(), Refusal> {
        let tenant = state.tenant(tenant)?;
        tenant.check_has_database()?;
        if tenant.placement.group != self.from {
            return Err(tenant.wrong_state("it changed groups while this move waited"));
        }
        if state.group(&self.from)?.fenced {
            return Err(tenant
                .wrong_state("its group is fenced; unfence it, or use `reeve group recover` if it is lost"));
        }
        check_target(state, tenant, state.group(&self.to)?).map_err(|why| Refusal::field("to", why))
    }

    fn step_done(
        &mut self,
        state: &mut State,
        at: Stamp,
        operation: &Operation,
        result: Option<StepResult>,
    ) -> Result<(), Refusal> {
        let tenant = &operation.tenant;
        if operation.is_running(Goal::SwitchGroup) {
            window::depart(state, at, tenant, &self.from);
            state.set_placement(tenant, at, &self.to)
        } else if operation.is_running(Goal::RetireDatabase) {
            let schema = state.tenant(tenant)?.schema.clone();
            let kept = KeptDatabase {
                name: backup::kept_database(tenant, &operation.id),
                group: self.from.clone(),
                replaced: window::arrival(state, tenant).unwrap_or(at),
                until: at.plus_millis(policy::of(state, tenant).keep_replaced_ms),
                schema_version: schema.applied,
                schema_checksum: schema.checksum,
                dropping: false,
            };
            backup::edit(state, tenant, |catalog| catalog.kept.push(kept));
            Ok(())
        } else {
            self.take.step_done(state, at, operation, result)
        }
    }

    fn ended(&self, state: &mut State, at: Stamp, operation: &Operation) {
        self.take.ended(state, at, operation);
    }

    /// Writes must resume even if the target is down. Dropping the target's database drops the loaded one too.
    fn skips_undo(&self, goal: Goal) -> bool {
        goal == Goal::LoadDatabase
    }

    fn stays_forward(&self, operation: &Operation) -> Option<(&'static str, &'static str)> {
        let has_switched = operation.step(Goal::SwitchGroup)?.state == StepState::Done;
        has_switched.then_some((
            "being moved",
            "its clients use the new group already; wait, then move it back",
        ))
    }

    fn backups(&self) -> &[BackupRef] {
        self.take.backups()
    }
}
