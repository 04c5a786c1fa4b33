//! The operation that sends a dump of a tenant's database from its agent to the person who asked for it.

use serde::{Deserialize, Serialize};

use super::take;
use crate::ids::{OperationId, Stamp, TenantId};
use crate::operation::task::{self, NewTask, Workflow};
use crate::operation::{Executor, Goal, Kind, Task};
use crate::refusal::Refusal;
use crate::state::{Change, State};

/// Starts an export.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub tenant: TenantId,
    pub operation: OperationId,
}

/// An export in progress. Only the operation's actor may receive the dump.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Export {}

impl Workflow for Export {}

pub(super) fn start(state: &mut State, at: Stamp, actor: &str, order: Start) -> Result<Change, Refusal> {
    let new = NewTask {
        id: order.operation,
        kind: Kind::Export,
        tenant: order.tenant,
        task: Task::Export(Export {}),
        steps: vec![(Goal::ExportDatabase, Executor::Primary)],
        turn: take::scheduling(false),
    };
    task::start(state, at, actor, new)
}
