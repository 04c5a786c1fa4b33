//! Knows each group's values of the settings that change what SQL means.
//!
//! A tenant keeps its values on a group that has others; see `tenant::profile`. Agents of release 0.4 cannot do that,
//! so for them a difference is a consequence.

use crate::cluster::version::RELEASE_0_5;
use crate::group::Group;
use crate::group::config::SettingState;
use crate::machine::state::State;
use crate::tenant::database_settings::DatabaseSettings;
use crate::tenant::profile::semantics::{self, COMPARED};
use crate::tenant::{Tenant, profile};
use crate::values::Name;

/// Whether every agent of the group records and applies profiles. A failover may make any of them the primary.
pub fn keeps_profiles(group: &Group) -> bool {
    group.members.iter().all(|member| member.facts.steps.contains(profile::CAPABILITY))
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
    if state.cluster.version < RELEASE_0_5 || keeps_profiles(to) {
        return None;
    }
    let channel = state.schemas.get(channel).and_then(|channel| channel.options());
    let own = [own, channel.map(|options| &options.database_settings)];
    let changed = COMPARED.into_iter().filter_map(|(name, default)| {
        let (old, new) = (value(state, from, name, default)?, value(state, to, name, default)?);
        let own = own.iter().flatten().find_map(|settings| settings.get(name)).map(String::as_str);
        let is_kept = semantics::is_same(
            name,
            &semantics::effective(name, own, old),
            &semantics::effective(name, own, new),
        );
        (!is_kept).then(|| format!("{name} from '{old}' to '{new}'"))
    });
    let changed: Vec<String> = changed.collect();
    (!changed.is_empty()).then(|| {
        format!("group {} would change {}, because it has an older agent", to.name, changed.join(", "))
    })
}

/// Says so if the settings of a group are needed for an older agent, and are not known.
pub(crate) fn unknown(state: &State, from: &Group, to: &Group) -> Option<String> {
    let needed = match (keeps_profiles(from), keeps_profiles(to)) {
        _ if state.cluster.version < RELEASE_0_5 => Vec::new(),
        (true, true) => Vec::new(),
        (false, true) => vec![from],
        (_, false) => vec![from, to],
    };
    let group = needed.into_iter().find(|group| values(state, group).is_none())?;
    Some(format!(
        "the time zone and other settings may change, because the agent of group {} has not reported its server's",
        group.name
    ))
}

/// Like [`unknown`], and also for a tenant of which only its database knows the locale and the settings.
pub(super) fn unknown_for(state: &State, tenant: &Tenant, from: &Group, to: &Group) -> Option<String> {
    let was_adopted = state.cluster.version >= RELEASE_0_5 && state.adoptions.contains_key(&tenant.id);
    unknown(state, from, to).or_else(|| {
        let old = [from, to].into_iter().find(|group| was_adopted && !keeps_profiles(group))?;
        let name = &old.name;
        Some(format!(
            "the adopted database's locale and settings may change, because group {name} has an older agent"
        ))
    })
}

/// A group's values. `None` if the agent of an external or a taken-over group has not reported them.
pub(crate) fn values(state: &State, group: &Group) -> Option<DatabaseSettings> {
    let of = |(name, default): (&str, &'static str)| {
        Some((name.to_owned(), value(state, group, name, default)?.to_owned()))
    };
    COMPARED.into_iter().map(of).collect()
}

/// The value of a compared setting on the tenant's current server. `None` if it is not known.
pub fn of_tenant<'a>(state: &'a State, tenant: &Tenant, name: &str) -> Option<&'a str> {
    let (_, default) = COMPARED.into_iter().find(|(known, _)| *known == name)?;
    value(state, state.group(&tenant.placement.group).ok()?, name, default)
}

/// A group's value of a setting. `None` if the agent of an external or a taken-over group has not reported it.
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
    // A taken-over server has kept its own values, whatever Reeve's defaults are.
    match state.is_taken_over(&group.name) {
        true => set.or(reported.map(|status| status.running.as_str()).filter(|running| !running.is_empty())),
        false => Some(set.unwrap_or(default)),
    }
}
