//! Builds changes of a group's settings, agents' reports on them, and tenants with a locale.

use reeve_domain::group::ReportMember;
use reeve_domain::group::config::{SettingState, SettingStatus, Status, Update};
use reeve_domain::tenant::Create;
use reeve_domain::{Applied, Command};

use super::{World, name};

/// `name=value` sets a setting, and a bare name unsets it.
pub fn configure(group: &str, changes: &str) -> Command {
    let changes = changes.split_whitespace();
    let set = changes.clone().filter_map(|change| change.split_once('='));
    Command::UpdateGroupConfig(Update {
        group: name(group),
        set: set.map(|(name, value)| (name.into(), value.into())).collect(),
        unset: changes
            .filter(|change| !change.contains('='))
            .map(Into::into)
            .collect(),
        reason: "tuning".into(),
    })
}

pub fn status(settings: &[(&str, SettingState)]) -> Status {
    let setting = |state| SettingStatus {
        state,
        running: "4MB".into(),
        message: String::new(),
    };
    Status {
        settings: settings
            .iter()
            .map(|(name, state)| ((*name).into(), setting(*state)))
            .collect(),
        ..Status::default()
    }
}

impl World {
    /// Reports an agent that can apply settings and locales.
    pub fn report_config(&mut self, agent: &str, settings: &[(&str, SettingState)]) -> Applied {
        let agent = name(agent);
        let mut facts = self.state.groups[&agent].members[0].facts.clone();
        facts.config = Some(status(settings));
        facts.icu_locales = true;
        self.say(Command::ReportMember(ReportMember { agent, facts }))
    }

    pub fn create_with_locale(&mut self, serial: u64, locale: &str) -> Applied {
        self.say(Command::CreateTenant(Create {
            locale: Some(locale.into()),
            ..self.order(serial, &format!("clinic-{serial}"), "vn", None)
        }))
    }
}
