//! Plans automatic restarts. A restart is due after a minor update has replaced PostgreSQL's binaries, or when change
//! streams need `wal_level = logical`. The standbys restart first, then the primary.

pub mod bugs;
pub mod software;
pub mod window;

use super::config::{SettingState, is_restart_requested, next_due};
use super::{Group, Member};
use crate::group::replication::commands::switchover_target;
use crate::group::replication::{Observation, unlogged};
use crate::ids::Stamp;
use crate::machine::state::State;
use crate::values::Name;

/// What to do next in a group with standbys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    Restart(&'a Name),
    SwitchOverTo(&'a Name),
}

/// Whether a member's PostgreSQL binaries were replaced on disk after the server started.
pub fn is_outdated(member: &Member) -> bool {
    member.facts.config.as_ref().is_some_and(|status| status.programs_replaced)
}

/// Whether a member is due for an automatic restart to apply `wal_level = logical`. Such a restart happens only if the
/// group has a maintenance window, so that creating a change stream never causes an unexpected outage.
pub fn is_due_for_streams(state: &State, group: &Group, member: &Member) -> bool {
    let config = state.group_configs.get(&group.name);
    let status = member.facts.config.as_ref();
    let wal_level = status.and_then(|status| status.settings.get("wal_level"));
    config.is_some_and(|config| config.maintenance.window.is_some())
        && wal_level.is_some_and(|it| it.state == SettingState::PendingRestart && it.running == "replica")
}

/// The reason why a group must not be restarted automatically now, or `None` if a restart is allowed.
pub fn restart_obstacle(state: &State, group: &Group, now: Stamp) -> Option<String> {
    let maintenance = state.group_configs.get(&group.name).map(|config| &config.maintenance);
    if maintenance.is_some_and(|maintenance| maintenance.restarts_off) {
        return Some("automatic restarts are off".to_owned());
    }
    if state.replication_of(group).is_paused(now) {
        return Some("automatic failover is paused".to_owned());
    }
    let window = maintenance?.window.filter(|window| !window.contains(now))?;
    Some(format!("the maintenance window is {window}"))
}

/// The next automatic step. Returns `None` while a restart that an operator requested is pending, because that restart
/// makes an automatic restart unnecessary.
pub fn next<'a>(state: &State, group: &'a Group, seen: &Observation, now: Stamp) -> Option<Step<'a>> {
    let present = || group.members.iter().filter(|m| seen.reports.contains_key(&m.name));
    let is_due = |member: &Member| is_outdated(member) || is_due_for_streams(state, group, member);
    if !present().any(is_due)
        || present().any(|member| is_restart_requested(state, group, member))
        || restart_obstacle(state, group, now).is_some()
    {
        return None;
    }
    let name = next_due(state, group, seen, is_due)?;
    let replication = state.replication_of(group);
    let can_take_over =
        |other: &&Name| *other != name && group.is_promotable(other) && replication.share_region(other, name);
    let successors: Vec<&Name> = present().map(|m| &m.name).filter(can_take_over).collect();
    // A switchover would empty unlogged tables, and leave the clients of a taken-over server's old URLs behind.
    let may_switch =
        !successors.is_empty() && unlogged::is_absent(group, seen) && !state.is_taken_over(&group.name);
    if *name != group.primary || !may_switch || !group.primary_member().is_some_and(is_outdated) {
        return Some(Step::Restart(name));
    }
    let is_caught_up = |target: &&Name| switchover_target(group, &replication, seen, Some(*target)).is_ok();
    let ready = successors.into_iter().filter(is_caught_up);
    ready.max_by_key(|target| group.priority_of(target)).map(Step::SwitchOverTo)
}

/// Each group with outdated members, and the text of its alert.
pub(crate) fn alerts(state: &State, now: Stamp) -> Vec<(&Name, String)> {
    let alerts = state.groups.values().filter_map(|group| {
        let outdated = group.members.iter().filter(|member| is_outdated(member));
        let names: Vec<&str> = outdated.map(|member| member.name.as_str()).collect();
        if names.is_empty() {
            return None;
        }
        let why = restart_obstacle(state, group, now)
            .unwrap_or_else(|| "the automatic restart has not finished".to_owned());
        Some((&group.name, format!("on {}; {why}", names.join(", "))))
    });
    alerts.collect()
}
