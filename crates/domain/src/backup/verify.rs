//! The operations that check a backup: by reading it back, or by restoring it to a scratch database (a drill).

use serde::{Deserialize, Serialize};

use super::{BackupRef, DAMAGED, take};
use crate::ids::{BackupId, OperationId, Stamp, TenantId};
use crate::operation::task::{self, NewTask, Workflow};
use crate::operation::{Executor, Goal, Kind, Operation, Status, Task};
use crate::refusal::Refusal;
use crate::state::{Change, State};

/// Starts a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub tenant: TenantId,
    pub operation: OperationId,
    /// `None`: the last verified one.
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
    /// How long loading and checking took, if it passed.
    pub took_ms: u64,
    /// `None`: it passed.
    pub error: Option<String>,
}

pub(super) fn start(state: &mut State, at: Stamp, actor: &str, order: Start) -> Result<Change, Refusal> {
    let backup = super::find(state, &order.tenant, order.backup.as_ref())?
        .at
        .clone();
    let (kind, goals): (_, &[Goal]) = match order.drill {
        true => (Kind::Drill, &[Goal::LoadDatabase, Goal::DropSideDatabase]),
        false => (Kind::Verify, &[Goal::VerifyBackup]),
    };
    let new = NewTask {
        id: order.operation,
        kind,
        tenant: order.tenant,
        task: Task::Verify(Verify { backup }),
        steps: goals.iter().map(|goal| (*goal, Executor::Primary)).collect(),
        turn: take::scheduling(order.scheduled),
    };
    task::start(state, at, actor, new)
}

impl Workflow for Verify {
    fn ended(&self, state: &mut State, at: Stamp, operation: &Operation) {
        let passed = operation.status == Status::Done;
        let load = operation.step(Goal::LoadDatabase).filter(|_| passed);
        let took_ms = load.and_then(|step| Some(step.ended?.millis_since(step.started?)));
        super::edit(state, &operation.tenant, |catalog| {
            if passed || operation.reason == DAMAGED {
                catalog.set_verified(&self.backup, passed, at);
            }
            let failure = catalog.failure_of(operation, at);
            if operation.kind == Kind::Drill && (passed || failure.is_some()) {
                catalog.drill = Some(Drill {
                    backup: self.backup.id.clone(),
                    at,
                    took_ms: took_ms.unwrap_or_default(),
                    error: failure.map(|failure| failure.error),
                });
            }
        });
    }

    fn backups(&self) -> &[BackupRef] {
        std::slice::from_ref(&self.backup)
    }
}
