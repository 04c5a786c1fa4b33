//! The operation that migrates one tenant to another version, and the command that pins a tenant at a version.
//!
//! The operation has one step, which is repeated for each migration file. This lets the registry record every version
//! that the tenant reaches. After a failure, the step's undo cleans up and reports the database's version. Versions
//! that were applied stay applied.

use serde::{Deserialize, Serialize};

use super::{HalfApplied, data_loss, mark, new_versions, rollout, versions};
use crate::cluster::version::RELEASE_0_5;
use crate::ids::{OperationId, RolloutId, Stamp, TenantId};
use crate::machine::operation::task::{self, NewTask, StepResult, Task, Workflow};
use crate::machine::operation::{Executor, Goal, Kind, Operation, SchedulingOptions, Status};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::schema::code_migrations;
use crate::schema::migration::version_names;
use crate::stream::cdc;
use crate::tenant::readiness::Cause;
use crate::tenant::{self, Tenant};
use crate::text::clip;
use crate::values::Name;

/// The reason code of a failure that left a file half-applied.
pub const HALF_APPLIED: &str = "HALF_APPLIED";
const RESTORE_POINTS_MAX: usize = 16;
const PATH_BYTES_MAX: usize = 1_024;

/// How long a migration waits for locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LockLimits {
    /// The lock timeout of one attempt.
    pub timeout_ms: u64,
    /// The time limit for all attempts to run one transaction.
    pub retry_for_ms: u64,
}

impl Default for LockLimits {
    /// The lock timeout is below PostgreSQL's `deadlock_timeout`. In a deadlock, the migration therefore times out
    /// first, and the application's transaction survives.
    fn default() -> LockLimits {
        LockLimits { timeout_ms: 500, retry_for_ms: 600_000 }
    }
}

/// An operator's decision on how to handle a half-applied file, or a version that was applied or undone by hand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Repair {
    Retry,
    MarkApplied,
    MarkUndone,
}

/// An order to migrate a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    pub tenant: TenantId,
    pub operation: OperationId,
    /// The target version's number or name. If empty, it defaults to the version that the tenant should have (see
    /// `versions::wanted`). With `repair`, it defaults to the version that results from the repair.
    pub version: String,
    pub locks: LockLimits,
    pub repair: Option<Repair>,
    pub turn: SchedulingOptions,
    /// The migration may drop values.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_data_loss: bool,
}

impl Request {
    /// The version to which this request migrates the tenant.
    pub fn target(&self, state: &State, tenant: &Tenant) -> Result<u32, Refusal> {
        let (name, applied) = (&tenant.schema.channel, tenant.schema.applied);
        let channel = versions::pushed(state, name)?;
        Ok(match (self.version.as_str(), self.repair, state.migrations.half_applied(&tenant.id)) {
            ("", Some(Repair::Retry | Repair::MarkApplied), Some(half)) => {
                half.version - u32::from(half.down)
            }
            ("", Some(_), _) => applied,
            // Never go below the applied version. A downgrade needs an explicit target version.
            ("", None, _) => versions::wanted(state, tenant).max(applied),
            (text, ..) => version_names::resolve(state, name, channel, text)?,
        })
    }

    pub(super) fn summary(&self) -> String {
        let version = (!self.version.is_empty()).then(|| format!("to {}", self.version));
        let repair = self.repair.map(|repair| format!("{repair:?}"));
        version.into_iter().chain(repair).collect::<Vec<_>>().join(", ")
    }
}

/// The task of the operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Migrate {
    pub from: u32,
    pub target: u32,
    pub locks: LockLimits,
    pub repair: Option<Repair>,
    pub rollout: Option<RolloutId>,
    /// The value that the channel's `repeatables_changed` had when the operation began.
    pub repeatables: Option<Stamp>,
    pub is_complete: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_data_loss: bool,
    /// If set, no file runs, and `target` is only recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<Repair>,
}

/// The state of the database after one attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Changed {
    pub version: u32,
    pub checksum: String,
    /// The time just before the migration file of `version` began to run.
    pub started: Option<Stamp>,
    pub is_complete: bool,
    pub half_applied: Option<HalfApplied>,
}

pub(super) fn request(state: &mut State, at: Stamp, actor: &str, order: Request) -> Result<Change, Refusal> {
    let tenant = state.tenant(&order.tenant)?;
    code_migrations::refuse_exec(state, &tenant.schema.channel)?;
    let (applied, target) = (tenant.schema.applied, order.target(state, tenant)?);
    let mark = order.mark(state);
    let migrate = Migrate {
        repair: order.repair.filter(|_| mark.is_none()),
        mark,
        accept_data_loss: order.accept_data_loss,
        ..Migrate::new(applied, target, order.locks)
    };
    start(state, at, actor, order.operation, order.tenant, migrate, order.turn)
}

pub(super) fn start(
    state: &mut State,
    at: Stamp,
    actor: &str,
    id: OperationId,
    tenant: TenantId,
    migrate: Migrate,
    scheduling: SchedulingOptions,
) -> Result<Change, Refusal> {
    let goal = goal(state, &state.tenant(&tenant)?.schema.channel);
    let new = NewTask {
        id,
        kind: Kind::Migrate,
        tenant,
        task: Task::Migrate(migrate),
        steps: vec![(goal, Executor::Primary)],
        turn: scheduling,
    };
    task::start(state, at, actor, new)
}

/// The step that migrates a tenant of this channel.
pub(super) fn goal(state: &State, channel: &Name) -> Goal {
    match code_migrations::is_exec(state, channel) {
        true => Goal::RunCommand,
        false => Goal::ChangeSchema,
    }
}

impl Migrate {
    pub(super) fn new(from: u32, target: u32, locks: LockLimits) -> Migrate {
        Migrate {
            from,
            target,
            locks,
            repair: None,
            rollout: None,
            repeatables: None,
            is_complete: false,
            accept_data_loss: false,
            mark: None,
        }
    }

    /// The task of an operation, if it is a migration.
    pub fn of(operation: &Operation) -> Option<&Migrate> {
        match operation.task.as_deref() {
            Some(Task::Migrate(migrate)) => Some(migrate),
            _ => None,
        }
    }

    /// Whether the agent must stop before a statement that would drop values.
    pub fn protects_values(&self, state: &State) -> bool {
        data_loss::is_enforced(state) && !self.accept_data_loss
    }

    /// Whether this migration is a downgrade, and so may execute down scripts.
    pub fn is_down(&self) -> bool {
        self.target < self.from
    }
}

impl Workflow for Migrate {
    fn check(&self, state: &State, tenant: &TenantId) -> Result<(), Refusal> {
        let tenant = state.tenant(tenant)?;
        if !is_in_use(tenant) {
            return Err(tenant.wrong_state("only an active or a suspended tenant can be migrated"));
        }
        let (name, slug, applied) = (&tenant.schema.channel, &tenant.slug, tenant.schema.applied);
        versions::parse(name, versions::pushed(state, name)?, &self.target.to_string())?;
        crate::schema::settings::check_agents(state, tenant)?;
        let label = |version| version_names::label(state, name, version);
        let refuse = |state: String, next: String| {
            let tenant = slug.to_string();
            Err(Refusal::WrongState { tenant, state, next })
        };
        match (state.migrations.half_applied(&tenant.id), self.repair) {
            (Some(half), None) => {
                return refuse("between two versions".to_owned(), half_applied_advice(tenant, half));
            }
            (None, Some(_)) => {
                let mut next =
                    format!("no file is half-applied; run `reeve tenant migrate {slug}` without that flag");
                if state.cluster.version >= RELEASE_0_5 && self.repair != Some(Repair::Retry) {
                    next += ", or add --to with the version that you took it to by hand";
                }
                return refuse(format!("at version {}", label(applied)), next);
            }
            _ => {}
        }
        if self.mark.is_some() {
            return mark::check(state, tenant, self);
        }
        let pinned = tenant.schema.target;
        if pinned != 0 && self.target != pinned && self.target != applied {
            let next =
                format!("run `reeve tenant unpin {slug}` first, or pin it at version {}", label(self.target));
            return refuse(format!("pinned at version {}", label(pinned)), next);
        }
        if self.target < applied && !self.is_down() {
            let next =
                format!("it has passed version {} while this migration was queued", label(self.target));
            return refuse(format!("at version {}", label(applied)), next);
        }
        versions::check_way_back(state, tenant, self.target)
    }

    fn begin(&mut self, state: &State, tenant: &TenantId) {
        let channel = state.tenants.get(tenant).and_then(|tenant| state.schemas.get(&tenant.schema.channel));
        self.repeatables = channel.and_then(|channel| channel.repeatables_changed);
    }

    fn step_done(
        &mut self,
        state: &mut State,
        at: Stamp,
        operation: &Operation,
        result: Option<StepResult>,
    ) -> Result<(), Refusal> {
        let Some(StepResult::SchemaChanged(changed)) = result else {
            // An undo has no result if it could not read the database. The version that was last reported then stays
            // valid.
            return if operation.status == Status::Undoing { Ok(()) } else { Err(task::missing_result()) };
        };
        let id = &operation.tenant;
        let before = state.tenant(id)?.schema.applied;
        let repeatables = state.migrations.tenants.get(id).and_then(|known| known.repeatables);
        // The tenant may have applied later versions out of order. If the file that just ran filled the gap before
        // those versions, the tenant's version jumps ahead to include them. It may then be above the target.
        let has_jumped = changed.version > before && state.migrations.later(id).contains(&changed.version);
        // The team's own tool may also have taken the database past the target.
        let is_overtaken =
            state.cluster.version >= RELEASE_0_5 && changed.version > before && !self.is_down();
        if has_jumped || is_overtaken {
            self.target = self.target.max(changed.version);
        }
        state.set_schema(id, at, changed.version, &changed.checksum)?;
        state.edit_tenant(id, at, |tenant| {
            tenant.unready.take_if(|unready| unready.cause == Cause::Schema);
            Ok(())
        })?;
        self.repair = None;
        self.is_complete = changed.is_complete;

        let schema = state.migrations.edit(id);
        let has_run_repeatables = self.is_complete && !self.is_down() && self.mark.is_none();
        schema.repeatables = if has_run_repeatables { self.repeatables } else { repeatables };
        schema.half_applied = changed
            .half_applied
            .filter(|half| half.version > 0)
            .map(|half| HalfApplied { path: clip(&half.path, PATH_BYTES_MAX), ..half });
        if let Some(started) = changed.started.filter(|_| changed.version > before && !has_jumped) {
            schema.restore_points.insert(changed.version, started);
        }
        while schema.restore_points.len() > RESTORE_POINTS_MAX {
            schema.restore_points.pop_first();
        }
        Ok(())
    }

    /// A change of channel creates the new channel's streams in the same revision as this operation.
    fn warnings(&self, state: &State, operation: &Operation) -> Vec<String> {
        cdc::first_snapshot::warnings(state, &operation.tenant, |stream| {
            Some(stream.arrived) == operation.entered
        })
    }

    fn repeats_step(&self) -> bool {
        !self.is_complete
    }

    fn ended(&self, state: &mut State, at: Stamp, operation: &Operation) {
        if let Some(id) = &self.rollout {
            rollout::migration_ended(state, at, id, operation);
        } else if let Some(channel) =
            state.tenants.get(&operation.tenant).map(|one| one.schema.channel.clone())
        {
            new_versions::release(state, &channel);
        }
    }
}

/// Returns advice for the operator on how to handle a half-applied file. Such a file ran without a transaction and did
/// not finish, so some of its statements may have been committed.
pub fn half_applied_advice(tenant: &Tenant, half: &HalfApplied) -> String {
    format!(
        "{} stopped half-way outside a transaction. Run `reeve tenant migrate {} --retry` to go on where it stopped, \
         or the same with --mark-applied if you finished it by hand, or with --mark-undone if you undid it",
        half.path, tenant.slug
    )
}

/// Whether a tenant is active or suspended.
pub fn is_in_use(tenant: &Tenant) -> bool {
    matches!(tenant.status, tenant::Status::Active | tenant::Status::Suspended)
}

/// An order to pin a tenant at a version, or to remove its pin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pin {
    pub tenant: TenantId,
    /// The version's number or name. If this is empty, the tenant is pinned at its current version.
    pub version: String,
    pub unpin: bool,
}

pub(super) fn pin(state: &mut State, at: Stamp, command: &Pin) -> Result<Change, Refusal> {
    let tenant = state.tenant(&command.tenant)?;
    if !is_in_use(tenant) {
        return Err(tenant.wrong_state("only an active or a suspended tenant can be pinned or unpinned"));
    }
    let name = &tenant.schema.channel;
    let version = match command.version.as_str() {
        _ if command.unpin => 0,
        "" => tenant.schema.applied,
        text => version_names::resolve(state, name, versions::pushed(state, name)?, text)?,
    };
    if version == 0 && !command.unpin {
        return Err(Refusal::field("version", "a tenant can be pinned at version 1 or later"));
    }
    let migration = state.holder(&tenant.id).filter(|holder| holder.kind == Kind::Migrate);
    if let Some(migration) = migration.filter(|_| !command.unpin) {
        return Err(Refusal::OperationInProgress {
            tenant: tenant.id.clone(),
            operation: migration.id.clone(),
        });
    }
    if tenant.schema.target == version {
        return Ok(Change::none());
    }
    state.edit_tenant(&command.tenant, at, |tenant| {
        tenant.schema.target = version;
        Ok(())
    })
}
