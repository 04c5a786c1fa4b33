//! Compares two groups' values of the PostgreSQL settings that change what SQL means. A move does not copy them.

use crate::cluster::version::RELEASE_0_5;
use crate::group::Group;
use crate::group::config::SettingState;
use crate::machine::state::State;
use crate::tenant::Tenant;
use crate::tenant::database_settings::DatabaseSettings;
use crate::values::Name;

/// The settings that are compared, each with its default on a server that Reeve runs.
pub const COMPARED: [(&str, &str); 14] = [
    ("timezone", "UTC"),
    ("timezone_abbreviations", "Default"),
    ("datestyle", "ISO, MDY"),
    ("intervalstyle", "postgres"),
    ("lc_monetary", "C"),
    ("lc_numeric", "C"),
    ("lc_time", "C"),
    ("default_text_search_config", "pg_catalog.simple"),
    ("default_transaction_isolation", "read committed"),
    ("bytea_output", "hex"),
    ("extra_float_digits", "1"),
    ("xmloption", "content"),
    ("standard_conforming_strings", "on"),
    ("transform_null_equals", "off"),
];

/// Whether this is the value of a compared setting on a server that Reeve runs, unless its group sets another.
pub fn is_default(name: &str, value: &str) -> bool {
    COMPARED
        .into_iter()
        .any(|(known, default)| known == name && normalized(name, value) == normalized(name, default))
}

/// Describes the settings whose values the move would change for this tenant. A setting of the tenant's database or
/// of its channel moves with the tenant, so the groups' values of it do not matter.
pub(super) fn changes(state: &State, tenant: &Tenant, from: &Group, to: &Group) -> Option<String> {
    changes_for(state, &tenant.schema.channel, state.database_settings.get(&tenant.id), from, to)
}

/// Like [`changes`], for a tenant that does not exist yet.
pub(crate) fn changes_for(
    state: &State,
    channel: &Name,
    own: Option<&DatabaseSettings>,
    from: &Group,
    to: &Group,
) -> Option<String> {
    if state.cluster.version < RELEASE_0_5 {
        return None;
    }
    let channel = state.schemas.get(channel).and_then(|channel| channel.options());
    let own = [own, channel.map(|options| &options.database_settings)];
    let changed = COMPARED.into_iter().filter_map(|(name, default)| {
        let (old, new) = (value(state, from, name, default)?, value(state, to, name, default)?);
        let is_kept = old == new
            || normalized(name, old) == normalized(name, new)
            || own.iter().flatten().any(|settings| settings.contains_key(name));
        (!is_kept).then(|| format!("{name} from '{old}' to '{new}'"))
    });
    let changed: Vec<String> = changed.collect();
    (!changed.is_empty()).then(|| format!("group {} would change {}", to.name, changed.join(", ")))
}

/// Says so if the settings of one of the groups are not known, and therefore cannot be compared.
pub(crate) fn unknown(state: &State, from: &Group, to: &Group) -> Option<String> {
    let is_unknown = |group: &&Group| {
        state.cluster.version >= RELEASE_0_5
            && COMPARED.into_iter().any(|(name, default)| value(state, group, name, default).is_none())
    };
    let group = [from, to].into_iter().find(is_unknown)?;
    Some(format!(
        "the time zone and other settings may change, because the agent of group {} has not reported its server's",
        group.name
    ))
}

/// The value of a compared setting on the tenant's current server. `None` if it is not known.
pub fn of_tenant<'a>(state: &'a State, tenant: &Tenant, name: &str) -> Option<&'a str> {
    let (_, default) = COMPARED.into_iter().find(|(known, _)| *known == name)?;
    value(state, state.group(&tenant.placement.group).ok()?, name, default)
}

/// A group's value of a setting. `None` if the agent of an external group has not reported it.
fn value<'a>(state: &'a State, group: &'a Group, name: &str, default: &'a str) -> Option<&'a str> {
    if state.is_external(&group.name) {
        return state.external_server(group)?.settings.get(name).map(String::as_str);
    }
    let reported =
        group.primary_member().and_then(|primary| primary.facts.config.as_ref()?.settings.get(name));
    let set = match reported {
        Some(status) if matches!(status.state, SettingState::Rejected | SettingState::Overridden) => {
            Some(status.running.as_str()).filter(|running| !running.is_empty())
        }
        _ => {
            let wanted = state.group_configs.get(&group.name).and_then(|config| config.settings.get(name));
            wanted.map(|setting| setting.value.as_str())
        }
    };
    Some(set.unwrap_or(default))
}

/// Gives the common spellings of one value the same text.
fn normalized(name: &str, value: &str) -> String {
    let value = value.to_ascii_lowercase().replace(' ', "");
    match name {
        "timezone" if matches!(value.trim_start_matches("etc/"), "utc" | "gmt") => "utc",
        "default_text_search_config" => value.trim_start_matches("pg_catalog."),
        // The part after the dot is the encoding.
        "lc_monetary" | "lc_numeric" | "lc_time" => match value.split('.').next().unwrap_or_default() {
            "posix" => "c",
            locale => locale,
        },
        _ => value.as_str(),
    }
    .to_owned()
}
