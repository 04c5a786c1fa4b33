//! The operation that returns a moved tenant to its former group, with the data as it was at the time of the move.
//!
//! This operation is called a "move back". It copies nothing from the tenant's current group, so the writes made there
//! are lost. Because nothing is copied, it works even if the current group runs a newer PostgreSQL version.
//!
//! The database that the move left behind cannot be reused. The move dropped the tenant's roles there, so the database
//! has lost its owners, its grants and the policies that name those roles. Instead, this operation loads the backup
//! taken by the move. That backup was taken while writes were refused, so it has the same rows as the database that
//! was left behind.

use serde::{Deserialize, Serialize};

use crate::backup::restore::differences::Accept;
use crate::backup::restore::sequences::Sequence;
use crate::backup::restore::{differences, older_schema, window};
use crate::backup::{self, Backup, BackupRef, KeptDatabase, Status, policy, take};
use crate::cluster::version::RELEASE_0_5;
use crate::group;
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::operation::task::{self, NewTask, Workflow};
use crate::machine::operation::{
    Goal, Kind, Operation, SchedulingOptions, StepResult, StepState, Task, lists,
};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::database_settings::DatabaseSettings;
use crate::tenant::{Tenant, profile};
use crate::values::Name;

/// The command that starts a move back. It can also start a comparison that only lists the data that would be lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub tenant: TenantId,
    pub operation: OperationId,
    /// The caller accepts the loss of the database's replication slots.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drop_slots: bool,
    /// The tenant's slug, typed as confirmation. It is not needed with `compare_only`.
    pub confirm: String,
    /// Only lists what would be lost.
    pub compare_only: bool,
    pub accept_differences: Accept,
    /// Stop before the swap if a sequence cannot be advanced to its position on the current group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_reused_ids: bool,
}

/// A move back in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MoveBack {
    pub from: Name,
    pub to: Name,
    pub backup: BackupRef,
    /// Transactions that committed after this time are lost.
    pub data_time: Stamp,
    pub schema_version: u32,
    pub schema_checksum: String,
    pub accept_differences: Accept,
    /// The sequences on the current group, from the freeze until the swap. The loaded database advances to them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sequences: Vec<Sequence>,
    /// See [`Start::refuses_reused_ids`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_reused_ids: bool,
    /// See [`crate::backup::restore::Loaded::settings`]. They become the tenant's at the switch.
    #[serde(default, skip_serializing_if = "DatabaseSettings::is_empty")]
    pub settings: DatabaseSettings,
}

/// The database that a tenant's last move left behind, and the backup that the move took. Returns `None` if either is
/// no longer kept.
pub fn source<'a>(state: &'a State, tenant: &TenantId) -> Option<(&'a KeptDatabase, &'a Backup)> {
    let (catalog, here) = (state.backups.get(tenant)?, &state.tenants.get(tenant)?.placement.group);
    let arrived = window::arrival(state, tenant)?;
    let is_source = |kept: &&KeptDatabase| kept.replaced == arrived && kept.group != *here && !kept.dropping;
    let kept = catalog.kept.iter().rfind(is_source)?;
    // The kept database and the backup are both named after the move's operation id.
    let is_of_move = |backup: &&Backup| kept.name.ends_with(backup.at.id.digits());
    let backup = catalog.backups.iter().find(is_of_move)?;
    (backup.status != Status::Expiring).then_some((kept, backup))
}

pub(crate) fn start(state: &mut State, at: Stamp, actor: &str, command: Start) -> Result<Change, Refusal> {
    let tenant = state.tenant(&command.tenant)?;
    if !command.compare_only {
        tenant.check_confirmed(&command.confirm)?;
    }
    let (kept, backup) = source(state, &tenant.id).ok_or_else(|| no_source(tenant))?;
    let task = MoveBack {
        from: tenant.placement.group.clone(),
        to: kept.group.clone(),
        backup: backup.at.clone(),
        data_time: backup.data_time,
        schema_version: kept.schema_version,
        schema_checksum: kept.schema_checksum.clone(),
        accept_differences: command.accept_differences,
        sequences: Vec::new(),
        refuses_reused_ids: command.refuses_reused_ids,
        settings: DatabaseSettings::new(),
    };
    differences::check_supported(state, &task.to, task.accept_differences)?;
    let (present, former) = (&task.from, &task.to);
    // Undoing the `create_database` step drops the database that the move left behind. Load the backup before that
    // step, so that a damaged backup fails the operation while that database is still safe.
    let load = lists::on_primaries(&[(
        &[Goal::CreateRoles, Goal::LoadDatabase, Goal::CreateDatabase, Goal::AddHbaRules],
        former,
    )]);
    let freeze = lists::on_primaries(&[(&[Goal::FreezeWrites, Goal::CompareBackup], present)]);
    let swap = lists::on_primaries(&[(&[Goal::SwapDatabase], former), (lists::CHECK, former)]);
    let switch = lists::on_primaries(&[
        (&[Goal::SwitchGroup], former),
        (lists::LEAVE, present),
        (&[Goal::DropSideDatabase], former),
    ]);
    // The swap needs the sequences that the freeze reports.
    let mut steps = match state.cluster.version >= RELEASE_0_5 {
        true => [load, freeze, swap, switch].concat(),
        false => [load, swap, freeze, switch].concat(),
    };
    steps.retain(|(goal, _)| !command.compare_only || *goal == Goal::CompareBackup);
    let (kind, scheduling) = match command.compare_only {
        true => (Kind::Verify, take::scheduling(false)),
        false => (Kind::Move, SchedulingOptions::default()),
    };
    let new = NewTask {
        id: command.operation,
        kind,
        tenant: command.tenant,
        steps,
        task: Task::MoveBack(task),
        turn: scheduling,
    };
    task::start(state, at, actor, new)
}

/// The refusal when the tenant was never moved, or when the move's old database or backup is gone.
fn no_source(tenant: &Tenant) -> Refusal {
    tenant.wrong_state(
        // Released wording. Users see: "it cannot be moved back: it was never moved, or the data kept from its move has
        // expired".
        "it has no kept source: it was not moved, or what the move left has expired or was removed; \
         use `reeve tenant move` or restore a backup",
    )
}

impl Workflow for MoveBack {
    fn check(&self, state: &State, tenant: &TenantId) -> Result<(), Refusal> {
        let tenant = state.tenant(tenant)?;
        tenant.check_has_database()?;
        if source(state, &tenant.id).is_none_or(|(_, backup)| backup.at != self.backup) {
            return Err(no_source(tenant));
        }
        if state.group(&self.from)?.fenced {
            return Err(tenant
                .wrong_state("its group is fenced; unfence it, or use `reeve group recover` if it is lost"));
        }
        // Ignore a cordon on the former group. An upgrade cordons the group that it moves tenants away from, and that
        // cordon must not prevent a move back.
        let mut uncordoned = state.clone();
        uncordoned.cordoned.remove(&self.to);
        group::check_fits(&uncordoned, tenant, &self.to)
            .map_err(|why| tenant.wrong_state(&format!("{why}; correct that, and try again")))
    }

    fn step_done(
        &mut self,
        state: &mut State,
        at: Stamp,
        operation: &Operation,
        result: Option<StepResult>,
    ) -> Result<(), Refusal> {
        match result {
            Some(StepResult::SequencesRead(sequences)) => self.sequences = sequences,
            Some(StepResult::DatabaseLoaded(loaded)) => self.settings = loaded.settings,
            // Only this step lies between the freeze and the swap. An ended operation must not keep the long list.
            _ if operation.is_running(Goal::CompareBackup) => {}
            _ => self.sequences.clear(),
        }
        if !operation.is_running(Goal::SwitchGroup) {
            return Ok(());
        }
        let tenant = &operation.tenant;
        let schema = state.tenant(tenant)?.schema.clone();
        // Record the replaced database now, while the tenant's row still has that database's schema version.
        // Recording it this early is safe, because the database cannot expire before this operation has retired it.
        let kept = KeptDatabase {
            name: backup::kept_database(tenant, &operation.id),
            group: self.from.clone(),
            replaced: at,
            until: at.plus_millis(policy::of(state, tenant).keep_replaced_ms),
            schema_version: schema.applied,
            schema_checksum: schema.checksum,
            dropping: false,
        };
        window::depart(state, at, tenant, &self.from);
        backup::edit(state, tenant, |catalog| {
            catalog.kept.push(kept);
            // Setting `replaced` schedules a new backup. The latest backup is unsuitable, because it may contain
            // writes that this operation has just discarded.
            catalog.replaced = Some(at);
        });
        profile::arrival::record(state, tenant, &self.settings);
        state.set_schema(tenant, at, self.schema_version, &self.schema_checksum)?;
        state.set_placement(tenant, at, &self.to)
    }

    fn warnings(&self, state: &State, operation: &Operation) -> Vec<String> {
        let is_due = operation.is_running(Goal::SwitchGroup) && state.cluster.version >= RELEASE_0_5;
        let older = older_schema::of_tenant(state, &operation.tenant, self.schema_version).filter(|_| is_due);
        Vec::from_iter(older.map(|older| older.describe(state, "has")))
    }

    fn stays_forward(&self, operation: &Operation) -> Option<(&'static str, &'static str)> {
        let has_switched = operation.step(Goal::SwitchGroup)?.state == StepState::Done;
        has_switched.then_some(("being moved back", "its clients use the former group already; wait"))
    }

    fn backups(&self) -> &[BackupRef] {
        std::slice::from_ref(&self.backup)
    }
}
