//! Finds the standbys that could not continue a stream if they became the primary.

use std::collections::BTreeSet;

use super::{PER_GROUP_MAX, Stream, has_streams};
use crate::group::{Group, Member};
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::values::Name;

/// The first major version of PostgreSQL whose standbys can copy logical replication slots.
pub const FAILOVER_SLOTS_SINCE: u32 = 17;

/// Returns a warning, with a remedy, for each promotable standby that is not ready to continue this stream.
///
/// `synced_slots` returns the slots that a member has copied, or `None` if the member is not reporting as a standby.
pub fn warnings<'a>(
    group: &Group,
    stream: &Stream,
    synced_slots: impl Fn(&Name) -> Option<&'a BTreeSet<String>>,
) -> Vec<String> {
    let expects_slot = stream.position.is_some() && group.major_version() >= Some(FAILOVER_SLOTS_SINCE);
    let slot = format!("reeve_{}_{}", stream.id, stream.generation);
    let warning = |member: &Member| {
        let name = &member.name;
        if let Some(why) = low_setting(group, member) {
            return Some(format!("standby {name} could not continue it: {why}"));
        }
        let why = missing_slot(group, member, &slot, synced_slots(name)).filter(|_| expects_slot)?;
        Some(format!("a failover to {name} would cause a gap: {why}"))
    };
    let promotable = group.standbys().filter(|m| group.is_promotable(&m.name));
    promotable.filter_map(warning).collect()
}

/// Refuses a switchover if the current primary can run the group's streams but the target cannot.
pub fn check_switchover(state: &State, group: &Group, target: &Name) -> Result<(), Refusal> {
    let can_stream = group.primary_member().is_some_and(|primary| low_setting(group, primary).is_none());
    let member = group.standbys().find(|member| member.name == *target);
    match member.and_then(|member| low_setting(group, member)) {
        Some(why) if can_stream && has_streams(state, &group.name, true) => Err(Refusal::field(
            "to",
            format!("{target} could not continue the group's change streams: {why}"),
        )),
        _ => Ok(()),
    }
}

/// The value of a setting on a member's running server, if the agent reported it. Agents report only the settings that
/// are configured for the group, overridden locally, or waiting for a restart.
pub(crate) fn running<'a>(member: &'a Member, setting: &str) -> Option<&'a str> {
    Some(&member.facts.config.as_ref()?.settings.get(setting)?.running)
}

fn low_setting(group: &Group, member: &Member) -> Option<String> {
    let is_low = |name: &str, value: &str| match name {
        "wal_level" => value != "logical",
        _ => value.parse().is_ok_and(|count: usize| count < PER_GROUP_MAX),
    };
    let (name, value) = ["wal_level", "max_replication_slots", "max_wal_senders"]
        .into_iter()
        .filter_map(|name| Some((name, running(member, name)?)))
        .find(|(name, value)| is_low(name, value))?;
    let status = member.facts.config.as_ref()?.settings.get(name)?;
    // If ALTER SYSTEM overrides the setting, the agent's message explains how to remove the override. The operator
    // must remove it before the restart.
    let first = match status.message.as_str() {
        "" => String::new(),
        message => format!("{message}, then "),
    };
    Some(format!("it runs with {name} = {value}; {first}run `reeve group restart {}`", group.name))
}

fn missing_slot(
    group: &Group,
    member: &Member,
    slot: &str,
    synced: Option<&BTreeSet<String>>,
) -> Option<String> {
    let group = &group.name;
    Some(match synced {
        Some(synced) if synced.contains(slot) => return None,
        None => format!("it does not report as a standby; see `reeve group get {group}`"),
        Some(_) if running(member, "hot_standby_feedback") == Some("off") => format!(
            "it cannot copy replication slots while hot_standby_feedback is off; \
             run `reeve group config unset {group} hot_standby_feedback`"
        ),
        Some(_) => "it has not copied the stream's replication slot yet; \
            that takes about a minute while the stream sends and the standby keeps up"
            .to_owned(),
    })
}
