//! The operation that gives an adopted database back to its former owners, and removes its tenant.
//!
//! The tenant's backups stay, as those of a deleted tenant do. No step closes or drops the database, and none writes a
//! deletion marker.

use serde::{Deserialize, Serialize};

use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::operation::task::{self, NewTask, Workflow};
use crate::machine::operation::{Goal, Kind, Operation, SchedulingOptions, StepResult, Task, lists};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::stream::cdc;
use crate::tenant::Status;

/// Starts a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub tenant: TenantId,
    pub operation: OperationId,
    pub turn: SchedulingOptions,
}

/// A release in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Release {
    pub database: String,
}

pub(super) fn start(state: &mut State, at: Stamp, actor: &str, command: Start) -> Result<Change, Refusal> {
    let database = super::require(state, state.tenant(&command.tenant)?)?.database.clone();
    let new = NewTask {
        id: command.operation,
        kind: Kind::Release,
        tenant: command.tenant,
        task: Task::Release(Release { database }),
        steps: lists::on_primary(lists::join(&[&[Goal::ReturnDatabase], lists::RELEASE])),
        turn: command.turn,
    };
    task::start(state, at, actor, new)
}

/// Records that the database may belong to its former owners from now on.
pub(crate) fn mark(state: &mut State, id: &TenantId) {
    if let Some(adoption) = state.adoptions.get_mut(id) {
        adoption.is_releasing = true;
    }
}

impl Workflow for Release {
    fn check(&self, state: &State, id: &TenantId) -> Result<(), Refusal> {
        let tenant = state.tenant(id)?;
        let (adoption, slug) = (super::require(state, tenant)?, &tenant.slug);
        let group = &adoption.group;
        tenant.check_not_held()?;
        let next = if state.group(group)?.fenced {
            format!("its group is fenced; run `reeve group unfence {group}` first")
        } else if tenant.status == Status::Suspended && tenant.dispute.is_none() {
            // A tenant that a registry restore has suspended is exempt, because it may be impossible to resume.
            format!("a release would admit its old logins again; run `reeve tenant resume {slug}` first")
        } else if !adoption.is_in_effect() {
            // The remedies below need a working tenant, and only a release can remove this one.
            return Ok(());
        } else if state.backups.get(id).is_some_and(|catalog| !catalog.kept.is_empty()) {
            format!("it has a database that a restore replaced; run `reeve restore discard {slug}` first")
        } else if let Some((stream, _)) = cdc::sinks_of(state, id).next() {
            format!("it has the change stream {stream}; run `reeve cdc rm {stream}` first")
        } else {
            return Ok(());
        };
        Err(tenant.wrong_state(&next))
    }

    fn step_done(
        &mut self,
        state: &mut State,
        _at: Stamp,
        operation: &Operation,
        _result: Option<StepResult>,
    ) -> Result<(), Refusal> {
        if operation.is_running(Goal::ReturnDatabase) {
            super::record_left(state, &operation.tenant, true);
        }
        Ok(())
    }

    fn stays_forward(&self, _operation: &Operation) -> Option<(&'static str, &'static str)> {
        Some(("being released", "a release cannot be cancelled; wait for it, then adopt the database again"))
    }
}
