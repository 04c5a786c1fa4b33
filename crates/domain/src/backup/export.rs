//! The export operation. The tenant's agent sends the requester either a dump of the tenant's database or a draft of
//! masking rules for that database.

use serde::{Deserialize, Serialize};

use super::take;
use crate::backup::mask::rules::Rules;
use crate::backup::mask::{self, Masking};
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::operation::task::{self, NewTask, Workflow};
use crate::machine::operation::{Executor, Goal, Kind, Operation, Task};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};

/// Starts an export.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub tenant: TenantId,
    pub operation: OperationId,
}

/// Starts a masked export.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StartMasked {
    pub start: Start,
    pub mask: mask::Request,
}

/// Starts drafting masking rules, or checking existing ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StartDraft {
    pub start: Start,
    pub rules: Option<Rules>,
}

/// An export in progress. Only the operation's actor may receive the dump.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Export {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub masking: Option<Box<Masking>>,
    /// If true, the export sends no rows. If `masking` is unset, the export sends a draft of masking rules. If
    /// `masking` is set, the export checks those rules and sends the problems that it finds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_draft: bool,
}

impl Workflow for Export {
    fn ended(&self, state: &mut State, _at: Stamp, operation: &Operation) {
        state.masks.keys.remove(&operation.id);
    }
}

pub(super) fn start(state: &mut State, at: Stamp, actor: &str, command: Start) -> Result<Change, Refusal> {
    open(state, at, actor, command, Export::default())
}

pub(super) fn start_masked(
    state: &mut State,
    at: Stamp,
    actor: &str,
    order: StartMasked,
) -> Result<Change, Refusal> {
    mask::check_supported(state, &order.start.tenant)?;
    let export = Export { masking: Some(order.mask.accept(state, &order.start.operation)), is_draft: false };
    open(state, at, actor, order.start, export)
}

pub(super) fn start_draft(
    state: &mut State,
    at: Stamp,
    actor: &str,
    command: StartDraft,
) -> Result<Change, Refusal> {
    mask::check_supported(state, &command.start.tenant)?;
    let export = Export {
        masking: command.rules.map(|rules| Box::new(Masking { rules, has_key: false })),
        is_draft: true,
    };
    open(state, at, actor, command.start, export)
}

fn open(
    state: &mut State,
    at: Stamp,
    actor: &str,
    command: Start,
    export: Export,
) -> Result<Change, Refusal> {
    let new = NewTask {
        id: command.operation,
        kind: Kind::Export,
        tenant: command.tenant,
        task: Task::Export(export),
        steps: vec![(Goal::ExportDatabase, Executor::Primary)],
        turn: take::scheduling(false),
    };
    task::start(state, at, actor, new)
}
