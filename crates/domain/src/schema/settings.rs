//! A channel's `search_path`, and the location of its migration tool's history table.

use serde::{Deserialize, Serialize};

use super::options::{self, Options};
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::tenant::{Tenant, database_settings};
use crate::values::Name;

/// The maximum number of schemas in a `search_path`.
pub const SCHEMAS_MAX: usize = 12;
/// PostgreSQL's limit on the length of an identifier.
const NAME_BYTES_MAX: usize = 63;

/// A channel's settings. In a stored channel, an empty field means the default. In a push, an empty field leaves the
/// channel's value unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// Schema names, without quotes.
    pub search_path: Vec<String>,
    /// `SCHEMA.NAME`, without quotes.
    pub history_table: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub options: Option<Box<Options>>,
}

impl Settings {
    pub fn is_empty(&self) -> bool {
        *self == Settings::default()
    }

    /// The value of PostgreSQL's `search_path`, if the channel sets one.
    pub fn search_path_value(&self) -> Option<String> {
        let is_plain = |name: &str| {
            let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
            name.chars().all(plain) && !name.starts_with(|c: char| c.is_ascii_digit())
        };
        let quoted = |name: &String| {
            if is_plain(name) { name.clone() } else { format!("\"{name}\"") }
        };
        let names: Vec<String> = self.search_path.iter().map(quoted).collect();
        (!names.is_empty()).then(|| names.join(", "))
    }

    /// Returns the settings after a push. Refuses to move the history table once the channel has tenants.
    pub(super) fn merge(
        &self,
        state: &State,
        channel: &Name,
        pushed: &Settings,
    ) -> Result<Settings, Refusal> {
        let mut merged = self.clone();
        merged.options = pushed.options.clone().or(merged.options);
        if !pushed.search_path.is_empty() {
            merged.search_path = pushed.search_path.clone();
        }
        if pushed.history_table.is_empty() || pushed.history_table == self.history_table {
            return Ok(merged);
        }
        if let Some(tenant) = state.tenants.values().find(|tenant| tenant.schema.channel == *channel) {
            let why = format!(
                "the history table of {channel} cannot move to {}, because tenant {} uses the channel; \
                 leave out --history-table and --default-schema, or push to another channel",
                pushed.history_table, tenant.slug
            );
            return Err(Refusal::field("history_table", why));
        }
        merged.history_table = pushed.history_table.clone();
        Ok(merged)
    }
}

/// Checks that a channel may use a schema with this name.
pub fn check_schema(name: &str) -> Result<(), &'static str> {
    check_name(name)?;
    match name.starts_with("pg_") || matches!(name, "_reeve" | "information_schema") {
        true => Err("names a schema of PostgreSQL or Reeve; use one of your own"),
        false => Ok(()),
    }
}

/// Checks that `text` is a valid table name of the form `SCHEMA.NAME`.
pub fn check_table(text: &str) -> Result<(), &'static str> {
    let (schema, name) = text.split_once('.').ok_or("must be written as SCHEMA.NAME")?;
    check_schema(schema)?;
    check_name(name)
}

fn check_name(name: &str) -> Result<(), &'static str> {
    let fits = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-');
    match (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(fits) {
        true => Ok(()),
        false => Err("a name must have 1 to 63 bytes of letters, digits, '_' and '-'"),
    }
}

/// Whether a channel has any settings. An older agent would ignore them.
pub(crate) fn are_set(state: &State, channel: &Name) -> bool {
    state.schemas.get(channel).is_some_and(|channel| !channel.settings.is_empty())
}

/// Refuses to migrate a tenant whose agents would ignore its channel's settings.
pub(crate) fn check_agents(state: &State, tenant: &Tenant) -> Result<(), Refusal> {
    let group = state.groups.get(&tenant.placement.group);
    let group = group.filter(|_| are_set(state, &tenant.schema.channel));
    match group.and_then(|group| obstacle(state, &tenant.schema.channel, group)) {
        Some(why) => Err(Refusal::field("channel", why)),
        None => Ok(()),
    }
}

/// Returns the reason, if any, why a group cannot hold a database that has settings. The group must support both
/// per-database settings and the options of `channel`.
pub(crate) fn obstacle(state: &State, channel: &Name, group: &crate::group::Group) -> Option<String> {
    database_settings::obstacle(state, group)
        .or_else(|| options::obstacle(state, state.schemas.get(channel)?, group))
}
