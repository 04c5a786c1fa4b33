//! The settings that operators choose for a group and its members: zones, failover priorities, automatic restarts, and
//! the threshold for slow statements.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::Group;
use super::external::features;
use super::external::features::Feature;
use super::updates::window::Window;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// The priority of a member that is never promoted.
pub const NEVER: u8 = 0;
/// The default failover priority.
pub const PRIORITY_DEFAULT: u8 = 50;
/// The highest priority.
pub const PRIORITY_MAX: u8 = 100;
/// The allowed thresholds for slow statements. Agents find slow statements by sampling, which would miss most
/// statements shorter than the minimum.
pub const SLOW_STATEMENT_MS: RangeInclusive<u32> = 100..=3_600_000;

/// When PostgreSQL may be restarted automatically.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Maintenance {
    pub restarts_off: bool,
    /// The maintenance window. If it is `None`, restarts are allowed at any time.
    pub window: Option<Window>,
}

/// The command that changes settings of a group or its members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetPolicy {
    pub group: Name,
    pub edits: Vec<Edit>,
    pub reason: String,
}

/// A new value for one setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Edit {
    Zone { member: Name, zone: Option<Name> },
    Priority { member: Name, priority: u8 },
    AutomaticRestarts(bool),
    Window(Option<Window>),
    // The threshold in milliseconds, or `None` for off.
    SlowStatements(Option<u32>),
}

impl Maintenance {
    pub fn is_default(&self) -> bool {
        *self == Maintenance::default()
    }
}

impl SetPolicy {
    /// One line for the audit log.
    pub(crate) fn summary(&self) -> String {
        let edits = self.edits.iter().map(|edit| match edit {
            Edit::Zone { member, zone } => {
                format!("zone of {member}: {}", zone.as_ref().map_or("none", Name::as_str))
            }
            Edit::Priority { member, priority } => format!("priority of {member}: {priority}"),
            Edit::AutomaticRestarts(is_on) => {
                format!("automatic restarts: {}", if *is_on { "on" } else { "off" })
            }
            Edit::Window(None) => "window: any".to_owned(),
            Edit::Window(Some(window)) => format!("window: {window}"),
            Edit::SlowStatements(None) => "slow statements: off".to_owned(),
            Edit::SlowStatements(Some(ms)) => format!("slow statements: over {ms} ms"),
        });
        let reason = Some(self.reason.clone()).filter(|reason| !reason.is_empty());
        edits.chain(reason).collect::<Vec<_>>().join("; ")
    }
}

/// Applies the edits atomically.
pub fn set(state: &mut State, command: SetPolicy) -> Result<Change, Refusal> {
    let before = state.group(&command.group)?;
    let config_before = state.group_configs.get(&command.group).cloned().unwrap_or_default();
    let (mut group, mut config) = (before.clone(), config_before.clone());
    let index = |name: &Name| {
        let found = before.members.iter().position(|member| member.name == *name);
        found.ok_or_else(|| {
            Refusal::field("member", format!("{name} is not a member of group {}", before.name))
        })
    };
    for edit in command.edits {
        let feature = match edit {
            // Priorities also apply to an external group's spare agents.
            Edit::Priority { .. } => None,
            // The agent finds slow statements by sampling, which needs no PostgreSQL setting.
            Edit::SlowStatements(_) => None,
            Edit::Zone { .. } => Some(Feature::Failover),
            Edit::AutomaticRestarts(_) | Edit::Window(_) => Some(Feature::Settings),
        };
        if let Some(feature) = feature {
            features::require(state, &command.group, feature, "group")?;
        }
        match edit {
            Edit::Zone { member, zone } => group.members[index(&member)?].zone = zone,
            Edit::Priority { member, priority } => {
                group.members[index(&member)?].priority = Some(priority).filter(|p| *p != PRIORITY_DEFAULT);
            }
            Edit::AutomaticRestarts(is_on) => config.maintenance.restarts_off = !is_on,
            Edit::Window(window) => config.maintenance.window = window,
            Edit::SlowStatements(ms) => config.slow_statement_ms = ms,
        }
    }
    if group == *before && config == config_before {
        return Ok(Change::none());
    }
    group.modified = state.revision.next();
    state.groups.insert(command.group.clone(), group);
    if config != config_before {
        state.group_configs.insert(command.group.clone(), config);
    }
    Ok(Change::group(&command.group))
}

impl State {
    /// The group's threshold for slow statements, if it logs them.
    pub fn slow_statement_ms(&self, group: &Name) -> Option<u32> {
        self.group_configs.get(group)?.slow_statement_ms
    }
}

impl Group {
    /// A member's failover priority. The member with the highest priority is promoted first.
    pub fn priority_of(&self, name: &Name) -> u8 {
        let member = self.members.iter().find(|member| member.name == *name);
        member.and_then(|member| member.priority).unwrap_or(PRIORITY_DEFAULT)
    }

    pub fn is_promotable(&self, name: &Name) -> bool {
        self.priority_of(name) != NEVER
    }

    pub fn zone_of(&self, name: &Name) -> Option<&Name> {
        self.members.iter().find(|member| member.name == *name)?.zone.as_ref()
    }

    /// Whether the group's members are known to be in more than one zone.
    pub fn spans_zones(&self) -> bool {
        let zones: BTreeSet<&Name> = self.members.iter().filter_map(|m| m.zone.as_ref()).collect();
        zones.len() > 1
    }

    /// Narrows down the standbys that acknowledge the primary's commits (the quorum), using two filters. A filter is
    /// skipped if it would leave no standby.
    ///
    /// The first filter keeps the standbys that may be promoted, because a commit that reached only unpromotable
    /// standbys would block a failover. The second keeps the standbys outside the primary's zone, so that commits
    /// survive the loss of that zone.
    pub(crate) fn keep_preferred_standbys(&self, primary: &Name, standbys: &mut BTreeSet<Name>) {
        let mut prefer = |is_preferred: &dyn Fn(&Name) -> bool| {
            if standbys.iter().any(is_preferred) {
                standbys.retain(is_preferred);
            }
        };
        prefer(&|name: &Name| self.is_promotable(name));
        if let Some(own) = self.zone_of(primary) {
            prefer(&|name: &Name| self.zone_of(name) != Some(own));
        }
    }
}

/// The group's zone, if all of its members are in the same zone.
pub fn only_zone<'a>(state: &State, group: &'a Group) -> Option<&'a Name> {
    let (zone, replication) = (group.zone_of(&group.primary)?, state.replication_of(group));
    let is_there =
        |name: &Name| group.zone_of(name) == Some(zone) && replication.share_region(name, &group.primary);
    group.members.iter().all(|member| is_there(&member.name)).then_some(zone)
}
