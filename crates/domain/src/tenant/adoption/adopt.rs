//! The operation that makes an existing database a tenant.
//!
//! It has no step `open_doors`, because undoing that step would lock the old application out.

use serde::{Deserialize, Serialize};

use super::Adoption;
use crate::group::{self, Group};
use crate::ids::{Stamp, TenantId};
use crate::machine::operation::task::{self, NewTask, Workflow};
use crate::machine::operation::{Goal, Kind, Operation, StepResult, Task, lists};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::schema::migration::version_names;
use crate::tenant::database_settings::DatabaseSettings;
use crate::tenant::{self, Create};
use crate::values::Name;

/// The longest name that PostgreSQL allows for a database.
pub const NAME_BYTES_MAX: usize = 63;

/// Starts an adoption.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub create: Create,
    pub group: Name,
    pub database: String,
    /// `None`: the version is read from the database's migration history.
    pub schema_version: Option<u32>,
}

/// An adoption in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Adopt {
    pub database: String,
    pub schema_version: Option<u32>,
}

/// The result of the step `take_over_database`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TakenOver {
    pub schema_version: u32,
    pub schema_checksum: String,
    /// Schema versions that the database has applied after a gap in its migration history.
    pub later_versions: Vec<u32>,
    /// The database's locale, if it is a plain ICU locale.
    pub locale: Option<String>,
    /// Those of the database's settings that the registry may store.
    pub database_settings: DatabaseSettings,
}

/// The group, if it is external or taken over, and its agents can adopt databases. Every member counts: one that
/// became the primary would not find the adopted databases.
pub fn capable_group<'a>(state: &'a State, name: &Name) -> Result<&'a Group, Refusal> {
    let group = state.group(name)?;
    if !state.is_shared(name) {
        let why = format!(
            "{name} is not an external group, so it has no databases to adopt; `reeve tenant import` copies a \
             database from another server"
        );
        return Err(Refusal::field("group", why));
    }
    let mut goals = [Goal::TakeOverDatabase, Goal::SealDatabase, Goal::ReturnDatabase].into_iter();
    match goals.find_map(|goal| group.missing_capability(state, goal.as_str(), "to adopt a database")) {
        Some(why) => Err(Refusal::field("group", why)),
        None => Ok(group),
    }
}

/// Why the registry would refuse to adopt this database. The text does not name the database.
pub fn obstacle(state: &State, group: &Name, database: &str) -> Option<String> {
    let begins_with_id = database.get(.."t_0123456789ab".len()).is_some_and(|id| TenantId::parse(id).is_ok());
    if !(1..=NAME_BYTES_MAX).contains(&database.len()) || database.chars().any(char::is_control) {
        Some(format!("its name must have 1 to {NAME_BYTES_MAX} bytes, and no control characters"))
    } else if ["postgres", "template0", "template1"].contains(&database) {
        Some("it is one of PostgreSQL's own databases; copy its tables with `reeve tenant import`".to_owned())
    } else if begins_with_id || database.starts_with("ctl_") {
        Some("Reeve reserves names that begin with ctl_, or with t_ and 12 hex digits; rename it".to_owned())
    } else {
        state
            .adopter_of(group, database)
            .map(|tenant| format!("it already belongs to tenant {}", tenant.slug))
    }
}

/// Checks that the channel has this version.
pub fn check_version(state: &State, channel: &Name, version: Option<u32>) -> Result<(), Refusal> {
    let newest = state.schemas.get(channel).map(|pushed| pushed.versions.len() as u32);
    let Some((version, newest)) = version.zip(newest).filter(|(version, newest)| version > newest) else {
        return Ok(());
    };
    let newest = version_names::label(state, channel, newest);
    let why = format!("channel {channel} has no version {version}; its newest is {newest}");
    Err(Refusal::field("schema_version", why))
}

pub(super) fn start(state: &mut State, at: Stamp, actor: &str, command: Start) -> Result<Change, Refusal> {
    let Start { create, group, database, schema_version } = command;
    let host = capable_group(state, &group)?;
    if let Some(why) = obstacle(state, &group, &database) {
        return Err(Refusal::field("database", why));
    }
    group::check_can_adopt(state, host, &create)?;
    check_version(state, &create.channel, schema_version)?;

    let new = NewTask {
        id: create.operation.clone(),
        kind: Kind::Adopt,
        tenant: create.id.clone(),
        task: Task::Adopt(Adopt { database: database.clone(), schema_version }),
        steps: lists::on_primary(lists::then_activate(&[&[Goal::CreateRoles, Goal::TakeOverDatabase]])),
        turn: create.turn,
    };
    tenant::reserve_on(state, at, create, group.clone())?;
    let adoption = Adoption { group, database, adopted: None, sealed: None, is_releasing: false };
    state.adoptions.insert(new.tenant.clone(), adoption);
    crate::stream::cdc::follow_channel(state, &new.tenant);
    task::start(state, at, actor, new)
}

impl Workflow for Adopt {
    fn step_done(
        &mut self,
        state: &mut State,
        at: Stamp,
        operation: &Operation,
        result: Option<StepResult>,
    ) -> Result<(), Refusal> {
        let id = &operation.tenant;
        if operation.is_running(Goal::TakeOverDatabase) {
            let Some(StepResult::DatabaseTakenOver(taken)) = result else {
                return Err(task::missing_result());
            };
            state.set_schema(id, at, taken.schema_version, &taken.schema_checksum)?;
            let later = taken.later_versions.iter().filter(|later| **later > taken.schema_version);
            state.migrations.set_later(id, later.copied().collect());
            if let Some(locale) = taken.locale {
                state.locales.insert(id.clone(), locale);
            }
            if !taken.database_settings.is_empty() {
                state.database_settings.insert(id.clone(), taken.database_settings);
            }
        } else if operation.is_running(Goal::Activate)
            && let Some(adoption) = state.adoptions.get_mut(id)
        {
            adoption.adopted = Some(at);
        }
        Ok(())
    }
}
