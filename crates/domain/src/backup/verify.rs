//! The operations that check a backup: by reading it in full, or by restoring it to a scratch database (a drill).

use serde::{Deserialize, Serialize};

use super::{BackupRef, Failure, take};
use crate::backup::wal_archive::deleted_tenants;
use crate::cluster::version;
use crate::ids::{BackupId, OperationId, Stamp, TenantId};
use crate::machine::operation::task::{self, NewTask, Workflow};
use crate::machine::operation::{Executor, Goal, Kind, Operation, Status, Task};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};

/// Starts a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub tenant: TenantId,
    pub operation: OperationId,
    /// The backup to check. `None` means the last verified backup.
    pub backup: Option<BackupId>,
    pub drill: bool,
    pub scheduled: bool,
}

/// A check in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Verify {
    pub backup: BackupRef,
}

/// A tenant's last drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Drill {
    pub backup: BackupId,
    pub at: Stamp,
    /// How long it took to load and check the backup. 0 if the drill failed.
    pub took_ms: u64,
    /// `None` if the drill passed.
    pub error: Option<String>,
    /// The tenant's schema version when the backup was taken. `None` before cluster version 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema_version: Option<u32>,
}

/// The result and the time of an attempt to load a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Load {
    /// A drill restored the backup, and found no difference.
    Drilled(Stamp),
    /// A drill or a restore could not load the backup.
    Failed(Stamp),
}

impl Drill {
    pub(super) fn load(&self) -> Load {
        match self.error {
            None => Load::Drilled(self.at),
            Some(_) => Load::Failed(self.at),
        }
    }
}

pub(super) fn start(state: &mut State, at: Stamp, actor: &str, command: Start) -> Result<Change, Refusal> {
    // If the request does not specify a backup, prefer a backup whose encryption key was missing earlier. Someone may
    // have put the key back.
    let without_key = state.backups.get(&command.tenant).and_then(|catalog| catalog.without_key());
    let id = command.backup.as_ref().or(without_key.map(|backup| &backup.at.id));
    let backup = super::find(state, &command.tenant, id)?.at.clone();
    let (kind, goals): (_, &[Goal]) = match command.drill {
        true => (Kind::Drill, &[Goal::LoadDatabase, Goal::DropSideDatabase]),
        false => (Kind::Verify, &[Goal::VerifyBackup]),
    };
    let new = NewTask {
        id: command.operation,
        kind,
        tenant: command.tenant,
        task: Task::Verify(Verify { backup }),
        steps: goals.iter().map(|goal| (*goal, Executor::Primary)).collect(),
        turn: take::scheduling(command.scheduled),
    };
    task::start(state, at, actor, new)
}

impl Workflow for Verify {
    fn ended(&self, state: &mut State, at: Stamp, operation: &Operation) {
        record(state, at, operation, &self.backup, operation.status == Status::Done);
    }

    fn backups(&self) -> &[BackupRef] {
        std::slice::from_ref(&self.backup)
    }
}

/// Records a backup's condition after an operation has ended. An operation that loads the backup counts as a drill.
pub(super) fn record(state: &mut State, at: Stamp, operation: &Operation, backup: &BackupRef, passed: bool) {
    let load = operation.step(Goal::LoadDatabase);
    let took_ms = load.and_then(|step| Some(step.ended?.millis_since(step.started?)));
    let marks_backups = state.cluster.version >= version::RELEASE_0_2;
    let status = match passed {
        true => Some(super::Status::Verified),
        false => super::Status::after_failure(state, operation),
    };
    super::edit(state, &operation.tenant, |catalog| {
        // If this backup's key was missing and the check has now passed, the key is back. Remove the record of the
        // drill that failed because the key was missing.
        if passed && catalog.without_key().is_some_and(|known| known.at == *backup) {
            catalog.drill.take_if(|drill| drill.backup == backup.id && drill.error.is_some());
        }
        if let Some(status) = status {
            catalog.set_verified(backup, status, at);
        }
        let failure = catalog.failure_of(operation, at);
        if load.is_none() || !(passed || failure.is_some()) {
            return;
        }
        let mut drill = Drill {
            backup: backup.id.clone(),
            at,
            took_ms: took_ms.filter(|_| passed).unwrap_or_default(),
            error: failure.map(|failure| failure.error),
            schema_version: None,
        };
        let known = catalog.backups.iter_mut().find(|known| known.at == *backup);
        if let Some(known) = known.filter(|_| marks_backups && status != Some(super::Status::NoKey)) {
            known.load = Some(drill.load());
            drill.schema_version = Some(known.tenant_version());
        }
        catalog.restore_failure.take_if(|_| passed);
        catalog.drill = Some(drill);
    });
}

/// Records the outcome of a restore from `tenant`'s backup or WAL. The restore may be in place or into another tenant.
pub(super) fn record_restore(state: &mut State, at: Stamp, operation: &Operation, tenant: &TenantId) {
    let failure = Failure::of(operation, at);
    let has_outcome = failure.is_some() || operation.status == Status::Done;
    if !has_outcome || state.cluster.version < version::RELEASE_0_2 {
        return;
    }
    // The failed step is the last one that was tried.
    let mut tried = operation.steps.iter().filter(|step| step.attempt > 0);
    let last = tried.rfind(|step| step.goal != Goal::ProveAbsence);
    // These failures do not mean that the backup is bad.
    let is_outage = ["BACKUP_STORE", "CREDENTIAL", "NO_SPACE"].contains(&operation.reason.as_str())
        || super::Status::after_failure(state, operation) == Some(super::Status::NoKey);
    let load_failed =
        failure.is_some() && !is_outage && last.is_some_and(|step| step.goal == Goal::LoadDatabase);
    let tenant = deleted_tenants::current_id(state, tenant).clone();
    super::edit(state, &tenant, |catalog| {
        if let Some(known) = catalog.backups.iter_mut().find(|known| operation.backups().contains(&known.at))
        {
            if load_failed {
                known.load = Some(Load::Failed(at));
            } else if failure.is_none() {
                known.load.take_if(|load| matches!(load, Load::Failed(_)));
            }
        }
        catalog.restore_failure = failure;
    });
}
