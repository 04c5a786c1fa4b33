//! A group's PostgreSQL settings, and the status that members report about them.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::group::config::protected::{SettingError, VALUE_BYTES_MAX, check_setting, setting_name};
use reeve_domain::group::config::{SETTINGS_MAX, SettingState, SettingStatus, Status, Update};
use reeve_domain::values::Name;
use reeve_domain::{Revision, State};

use crate::text::plain;
use crate::{BadField, line};
use reeve_proto::v1::{self, setting_status};

const STATUSES_MAX: usize = 2 * SETTINGS_MAX;
const TEXT_CHARS_MAX: usize = 500;

/// The desired PostgreSQL settings of a group. The list is empty if nothing was ever set.
pub fn group_config(state: &State, group: &Name) -> v1::GroupConfig {
    let config = state.group_configs.get(group).cloned().unwrap_or_default();
    let settings = config.settings.into_iter().map(|(name, setting)| v1::PostgresSetting {
        name,
        value: setting.value,
        revision: setting.revision.0,
    });
    v1::GroupConfig {
        settings: settings.collect(),
        revision: config.revision.0,
        restart_revision: config.restart_revision.0,
        read_revision: state.revision.0,
        restart_for_update: false,
        logical_wal: reeve_domain::stream::cdc::has_streams(state, group, true),
    }
}

/// Reads a request to change settings. Fails if the request sets a protected setting.
pub fn config_update_from_wire(
    wire: &v1::UpdateGroupConfigRequest,
    reason: String,
) -> Result<Update, BadField> {
    let group = Name::parse(&wire.group).map_err(|error| BadField::new("group", error))?;
    for (field, count) in [("set", wire.set.len()), ("unset", wire.unset.len())] {
        if count > SETTINGS_MAX {
            let why = format!("has {count}; at most {SETTINGS_MAX} are allowed");
            return Err(BadField::new(field, why));
        }
    }
    let mut set = BTreeMap::new();
    for (i, setting) in wire.set.iter().enumerate() {
        let bad = |part: &str, why: String| BadField::new(format!("set[{i}].{part}"), why);
        let name = setting_name(&setting.name).map_err(|error| bad("name", error.to_string()))?;
        check_setting(&name, &setting.value).map_err(|error| match error {
            SettingError::Value(_) => bad("value", error.to_string()),
            SettingError::Name | SettingError::Protected { .. } => bad("name", error.to_string()),
        })?;
        line(&format!("set[{i}].value"), &setting.value, VALUE_BYTES_MAX)?;
        let earlier = set.insert(name.clone(), setting.value.clone());
        if earlier.is_some_and(|earlier| earlier != setting.value) {
            return Err(bad("name", format!("{name} is given two different values")));
        }
    }
    let mut unset = BTreeSet::new();
    for (i, name) in wire.unset.iter().enumerate() {
        let bad = |why: String| BadField::new(format!("unset[{i}]"), why);
        let name = setting_name(name).map_err(|error| bad(error.to_string()))?;
        if set.contains_key(&name) {
            return Err(bad(format!("{name} is both set and unset")));
        }
        unset.insert(name);
    }
    Ok(Update { group, set, unset, reason })
}

pub fn config_status(from: &Status) -> v1::ConfigStatus {
    let settings = from.settings.iter().map(|(name, setting)| {
        let state = match setting.state {
            SettingState::Applied => setting_status::State::Applied,
            SettingState::PendingRestart => setting_status::State::PendingRestart,
            SettingState::Rejected => setting_status::State::Rejected,
            SettingState::Overridden => setting_status::State::Overridden,
        };
        v1::SettingStatus {
            name: name.clone(),
            state: state.into(),
            running: setting.running.clone(),
            message: setting.message.clone(),
        }
    });
    v1::ConfigStatus {
        revision: from.revision.0,
        restart_revision: from.restart_revision.0,
        programs_replaced: from.programs_replaced,
        lowers_limits: from.lowers_limits,
        settings: settings.collect(),
    }
}

/// Reads a member's status. A setting is skipped if its name is invalid, or if this release does not know its state.
pub(super) fn config_status_from_wire(wire: &v1::ConfigStatus) -> Status {
    let text = |text: &str| plain(text).chars().take(TEXT_CHARS_MAX).collect();
    let read = |setting: &v1::SettingStatus| {
        let state = match setting.state() {
            setting_status::State::Applied => SettingState::Applied,
            setting_status::State::PendingRestart => SettingState::PendingRestart,
            setting_status::State::Rejected => SettingState::Rejected,
            setting_status::State::Overridden => SettingState::Overridden,
            setting_status::State::Unspecified => return None,
        };
        let status =
            SettingStatus { state, running: text(&setting.running), message: text(&setting.message) };
        Some((setting_name(&setting.name).ok()?, status))
    };
    Status {
        revision: Revision(wire.revision),
        restart_revision: Revision(wire.restart_revision),
        programs_replaced: wire.programs_replaced,
        lowers_limits: wire.lowers_limits,
        settings: wire.settings.iter().filter_map(read).take(STATUSES_MAX).collect(),
    }
}
