//! Options that control how a channel's files are run and checked, such as the role map, grants and bootstrap script.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Channel, Migration};
use crate::group::Group;
use crate::machine::state::State;
use crate::tenant::database_settings::DatabaseSettings;

/// An agent that reports this capability applies a channel's options, and can read the folder layouts that release 0.3
/// added.
pub const CAPABILITY: &str = "channel_options";

pub const ROLES_MAX: usize = 64;
pub const DRIFT_IGNORE_MAX: usize = 100;
pub const AUDITED_TABLES_MAX: usize = 100;
/// The tenant roles to which a role name in the migration files can be mapped.
pub const ROLES: [&str; 4] = ["application", "reader", "owner", "none"];
pub const GRANTS: [&str; 2] = ["automatic", "stated"];
pub const WITHOUT_POLICIES: [&str; 2] = ["allow", "deny"];

/// A channel's options. `ChannelOptions` in `schema.proto` describes the fields. Only agents interpret the strings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Options {
    pub roles: BTreeMap<String, String>,
    pub grants: String,
    pub tables_without_policies: String,
    pub bootstrap: Option<Migration>,
    pub hold_until_rollout: bool,
    pub drift_ignore: Vec<String>,
    pub database_settings: DatabaseSettings,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub audited_tables: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub new_tenants_at_once: bool,
}

impl Channel {
    pub fn options(&self) -> Option<&Options> {
        self.settings.options.as_deref()
    }

    /// The options that every migration applies to an existing tenant, even if it has no file to run.
    pub(super) fn applied_options(&self) -> Options {
        Options {
            bootstrap: None,
            hold_until_rollout: false,
            new_tenants_at_once: false,
            drift_ignore: Vec::new(),
            ..self.options().cloned().unwrap_or_default()
        }
    }
}

/// Returns the reason, if any, why a group cannot hold a tenant of this channel. If the channel has options, every
/// agent of the group needs [`CAPABILITY`]. An older agent would ignore the options, and would then re-grant
/// privileges that a migration file has revoked.
pub(crate) fn obstacle(state: &State, channel: &Channel, group: &Group) -> Option<String> {
    channel.options()?;
    group.missing_capability(state, CAPABILITY, "for the options of this channel")
}
