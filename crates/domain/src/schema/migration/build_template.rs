//! The operation that builds a channel's template database for a new version.
//!
//! The template is a tenant that never becomes active, so it holds no customer data. It is onboarded like any new
//! tenant. The user's migration command, given to `reeve rollout exec`, then runs on the template, and the CLI
//! receives a dump of the result. Finally, the template is removed. New tenants on any group are loaded from that
//! dump.

use serde::{Deserialize, Serialize};

use super::{rollout, scratch};
use crate::ids::{Stamp, TenantId};
use crate::machine::operation::task::{self, NewTask, Task, Workflow};
use crate::machine::operation::{Goal, Kind, Operation, lists};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::schema::code_migrations;
use crate::tenant::Create;
use crate::values::Name;

/// An order to build a template.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Build {
    /// The order that creates the template's tenant. If it lists no regions, a group in any region may be chosen.
    pub create: Create,
    pub template: Template,
}

/// The task of the operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Template {
    /// The new version's name.
    pub version: String,
    /// The extensions to install. If an extension needs a superuser, the agent creates it before the command runs.
    pub extensions: Vec<String>,
}

impl Build {
    pub(super) fn summary(&self) -> String {
        format!("{} at {}", self.create.channel, self.template.version)
    }
}

pub(super) fn build(state: &mut State, at: Stamp, actor: &str, order: Build) -> Result<Change, Refusal> {
    let Build { create, template } = order;
    let channel = create.channel.clone();
    if !code_migrations::is_new(state, &channel, &template.version)? {
        let why = format!("{channel} has {} already; name a new version", template.version);
        return Err(Refusal::field("version", why));
    }
    rollout::check_none_open(state, &channel)?;
    code_migrations::ensure(state, at, actor, &channel)?;
    let new = NewTask {
        id: create.operation.clone(),
        kind: Kind::Onboard,
        tenant: create.id.clone(),
        task: Task::Template(template),
        steps: lists::on_primary(lists::on_scratch_tenant(&[&[Goal::Migrate, Goal::RunCommand]])),
        turn: create.turn,
    };
    scratch::reserve(state, at, create, &channel)?;
    task::start(state, at, actor, new)
}

impl Workflow for Template {
    fn check(&self, _state: &State, _tenant: &TenantId) -> Result<(), Refusal> {
        Ok(())
    }

    /// `RunCommand` and `RemoveHbaRules` need no undo. Undoing the earlier `AddHbaRules` step removes the HBA rules, so
    /// no client can log in to the template afterwards.
    fn skips_undo(&self, goal: Goal) -> bool {
        matches!(goal, Goal::RunCommand | Goal::RemoveHbaRules)
    }

    /// Removes the channel if its first version was never added.
    fn ended(&self, state: &mut State, _at: Stamp, operation: &Operation) {
        let is_used = |name: &Name| {
            let mut others = state.tenants.values().filter(|t| t.id != operation.tenant);
            others.any(|tenant| tenant.schema.channel == *name)
        };
        let unused: Vec<Name> = state
            .schemas
            .iter()
            .filter(|(name, c)| {
                c.layout == code_migrations::LAYOUT && c.versions.is_empty() && !is_used(name)
            })
            .map(|(name, _)| name.clone())
            .collect();
        for name in unused {
            state.schemas.remove(&name);
        }
    }
}
