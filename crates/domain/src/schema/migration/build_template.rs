//! The operation that builds a channel's template database for a new version.
//!
//! The template is a tenant that never becomes active, so it holds no customer data. It is onboarded like any new
//! tenant. The user's migration command, given to `reeve rollout exec`, then runs on the template, and the CLI
//! receives a dump of the result. Finally, the template is removed. New tenants on any group are loaded from that
//! dump.

use serde::{Deserialize, Serialize};

use super::rollout;
use crate::group;
use crate::ids::{Stamp, TenantId};
use crate::machine::operation::task::{self, NewTask, Task, Workflow};
use crate::machine::operation::{Executor, Goal, Kind, Operation};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::schema::code_migrations;
use crate::tenant::{self, Create};
use crate::values::Name;

const GOALS: [Goal; 10] = [
    Goal::CreateRoles,
    Goal::CreateDatabase,
    Goal::OpenDoors,
    Goal::Migrate,
    Goal::RunCommand,
    Goal::CloseDoors,
    Goal::DropDatabase,
    Goal::DropRoles,
    Goal::ProveAbsence,
    Goal::Release,
];

/// An order to build a template.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Build {
    /// The order that creates the template's tenant. If it lists no regions, a region with free capacity is chosen.
    /// Regions that already have tenants of the channel are preferred.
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
    let Build { mut create, template } = order;
    let channel = create.channel.clone();
    if !code_migrations::is_new(state, &channel, &template.version)? {
        let why = format!("{channel} has {} already; name a new version", template.version);
        return Err(Refusal::field("version", why));
    }
    rollout::check_none_open(state, &channel)?;
    code_migrations::ensure(state, at, actor, &channel)?;
    create.regions = regions(state, &create, &channel)?;
    let new = NewTask {
        id: create.operation.clone(),
        kind: Kind::Onboard,
        tenant: create.id.clone(),
        task: Task::Template(template),
        steps: GOALS.map(|goal| (goal, Executor::Primary)).into(),
        turn: create.turn,
    };
    tenant::reserve(state, at, create, None)?;
    task::start(state, at, actor, new)
}

/// Returns the template's allowed regions, with its home region first. All other regions are allowed too, because the
/// chosen group may have a standby in any region.
pub(super) fn regions(state: &State, create: &Create, channel: &Name) -> Result<Vec<Name>, Refusal> {
    let anywhere = Create { regions: state.regions.keys().cloned().collect(), ..create.clone() };
    let all = &anywhere.regions;
    let is_used = |region: &&Name| {
        let mut tenants = state.tenants.values();
        tenants.any(|t| t.schema.channel == *channel && t.regions.first() == Some(*region))
    };
    let mut candidates = all.iter().filter(is_used).chain(all);
    let fitting = candidates.find(|region| group::place(state, region, &anywhere).is_ok());
    let home = create.regions.first().or(fitting).or(all.first());
    let home = home.ok_or_else(|| Refusal::field("region", "there is none yet; add a database host"))?;
    let others = all.iter().filter(|region| *region != home);
    Ok(std::iter::once(home).chain(others).cloned().collect())
}

impl Workflow for Template {
    fn check(&self, _state: &State, _tenant: &TenantId) -> Result<(), Refusal> {
        Ok(())
    }

    /// `RunCommand` and `CloseDoors` need no undo. Undoing the earlier `OpenDoors` step removes the HBA rules, so no
    /// client can log in to the template afterwards.
    fn skips_undo(&self, goal: Goal) -> bool {
        matches!(goal, Goal::RunCommand | Goal::CloseDoors)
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
