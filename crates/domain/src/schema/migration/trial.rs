//! The operation that tries a push or an import on a scratch database.
//!
//! The scratch database belongs to a tenant that never becomes active. The tenant is removed whether the trial
//! succeeds or fails. To try a push, the tenant uses a copy of the channel, so no other tenant can get the files
//! before they have passed the trial.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{Stamp, TenantId};
use crate::machine::operation::Accept;
use crate::machine::operation::task::{self, NewTask, Task, Workflow};
use crate::machine::operation::{Goal, Kind, Operation, lists};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::schema::migration::scratch;
use crate::schema::{self, Push};
use crate::tenant::{self, Create};
use crate::values::Name;

/// Trying a push creates a scratch tenant and a copy of the channel. Both names begin with this prefix.
pub const PREFIX: &str = "trial-";

/// Whether a channel is the copy that a trial uses.
pub fn is_copy(channel: &str) -> bool {
    channel.strip_prefix(PREFIX).is_some_and(|id| id.len() == 12 && id.bytes().all(|c| c.is_ascii_hexdigit()))
}

/// An order to try a push's files on a scratch database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TryPush {
    /// The scratch tenant. The copy of the pushed channel gets its name from `create.channel`.
    pub create: Create,
    pub push: Push,
    /// Run the squashed versions instead of the baseline.
    pub without_baseline: bool,
}

/// An order to try an import. The actor sends a dump, which is loaded into a scratch database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TryImport {
    pub create: Create,
    pub load: Load,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Load {
    /// `None`: the version is read from the dump's migration history.
    pub schema_version: Option<u32>,
    pub accept_differences: Accept,
}

/// The task of the operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Trial {
    /// The trial of a push. Holds the name of the copied channel.
    Push(Name),
    Import(Load),
}

pub(super) fn try_push(state: &mut State, at: Stamp, actor: &str, order: TryPush) -> Result<Change, Refusal> {
    let TryPush { create, push, without_baseline } = order;
    if state.schemas.contains_key(&create.channel) {
        return Err(Refusal::AlreadyExists(format!("channel {}", create.channel)));
    }
    schema::push_copy(state, at, &push, &create.channel)?;
    if let Some(copy) = state.schemas.get_mut(&create.channel).filter(|_| without_baseline) {
        Arc::make_mut(copy).baseline = None;
    }
    let new = new_task(&create, Trial::Push(create.channel.clone()));
    scratch::reserve(state, at, create, &push.channel)?;
    task::start(state, at, actor, new)
}

pub(super) fn try_import(
    state: &mut State,
    at: Stamp,
    actor: &str,
    mut order: TryImport,
) -> Result<Change, Refusal> {
    order.create.claims.clear();
    let new = new_task(&order.create, Trial::Import(order.load));
    tenant::reserve(state, at, order.create, None)?;
    task::start(state, at, actor, new)
}

fn new_task(create: &Create, trial: Trial) -> NewTask {
    let goals = match trial {
        Trial::Push(_) => lists::on_scratch_tenant(&[&[Goal::Migrate, Goal::Seed], lists::CHECK]),
        Trial::Import(_) => lists::on_scratch_tenant(&[&[Goal::LoadDatabase]]),
    };
    NewTask {
        id: create.operation.clone(),
        kind: Kind::Onboard,
        tenant: create.id.clone(),
        task: Task::Trial(trial),
        steps: lists::on_primary(goals),
        turn: create.turn,
    }
}

impl Workflow for Trial {
    fn check(&self, _state: &State, _tenant: &TenantId) -> Result<(), Refusal> {
        Ok(())
    }

    fn skips_undo(&self, goal: Goal) -> bool {
        goal == Goal::RemoveHbaRules
    }

    fn ended(&self, state: &mut State, at: Stamp, operation: &Operation) {
        let mut others = state.tenants.values().filter(|tenant| tenant.id != operation.tenant);
        if let Trial::Push(copy) = self
            && others.all(|tenant| tenant.schema.channel != *copy)
        {
            schema::delete::remove(state, at, copy);
        }
    }
}
