//! Output for a group's PostgreSQL settings, with their state on each member.

use std::collections::{BTreeMap, BTreeSet};

use reeve_client::v1;
use serde::Serialize;

use crate::output::{Page, Show, ago_ms, col, table};

#[derive(Clone, Debug, Serialize)]
pub struct GroupConfig {
    pub group: String,
    /// The values that were set with `group config set`, by setting name.
    pub settings: BTreeMap<String, String>,
    pub members: Vec<Member>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Member {
    pub name: String,
    /// Always true. It is part of the released JSON output.
    pub supported: bool,
    /// The member has not applied the group's latest settings yet.
    pub behind: bool,
    pub restart_requested: bool,
    pub last_seen_ms: Option<u64>,
    pub settings: Vec<Setting>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Setting {
    pub name: String,
    /// `None` means the default.
    pub wanted: Option<String>,
    pub running: String,
    pub state: State,
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    Applied,
    PendingRestart,
    Rejected,
    Overridden,
    /// The agent has not reported on this value yet.
    Waiting,
    /// The agent reported on this value, but then stopped sending heartbeats.
    Unknown,
}

impl State {
    fn as_str(self) -> &'static str {
        match self {
            State::Applied => "applied",
            State::PendingRestart => "pending restart",
            State::Rejected => "rejected",
            State::Overridden => "overridden",
            State::Waiting => "waiting for agent",
            State::Unknown => "unknown",
        }
    }
}

impl GroupConfig {
    pub fn new(group: &str, config: &v1::GroupConfig, members: &[v1::MemberConfig]) -> GroupConfig {
        let settings = config.settings.iter().map(|s| (s.name.clone(), s.value.clone()));
        GroupConfig {
            group: group.to_owned(),
            settings: settings.collect(),
            members: members.iter().map(|member| Member::new(config, member)).collect(),
        }
    }

    /// Keeps only the named settings.
    pub fn only(mut self, names: &[String]) -> GroupConfig {
        self.settings.retain(|name, _| names.contains(name));
        for member in &mut self.members {
            member.settings.retain(|setting| names.contains(&setting.name));
        }
        self
    }

    /// Each setting on each member.
    pub fn rows(&self) -> impl Iterator<Item = (&Member, &Setting)> {
        self.members.iter().flat_map(|member| member.settings.iter().map(move |setting| (member, setting)))
    }

    fn notes(&self) -> Vec<String> {
        let explained = self.rows().filter(|(_, setting)| !setting.message.is_empty());
        let mut notes: Vec<String> = explained
            .map(|(member, setting)| format!("{} on {}: {}", setting.name, member.name, setting.message))
            .collect();
        for member in self.members.iter().filter(|member| member.restart_requested) {
            notes.push(format!("Agent {} has not done the requested restart yet.", member.name));
        }
        let is_requested = self.members.iter().any(|member| member.restart_requested);
        if !is_requested && self.rows().any(|(_, setting)| setting.state == State::PendingRestart) {
            notes.push(format!("To apply what is pending, run: reeve group restart {}", self.group));
        }
        notes
    }
}

impl Member {
    fn new(config: &v1::GroupConfig, wire: &v1::MemberConfig) -> Member {
        let member = wire.member.clone().unwrap_or_default();
        let status = wire.status.clone().unwrap_or_default();
        let names = config.settings.iter().map(|s| &s.name).chain(status.settings.iter().map(|s| &s.name));
        let setting = |name: &String| {
            let wanted = config.settings.iter().find(|s| s.name == *name);
            let reported = status.settings.iter().find(|s| s.name == *name);
            // The member's report is current if it is no older than the last change to this setting. For a setting
            // that is not in the configuration, the revision of that change is unknown. Assume the configuration's
            // latest revision, because that revision may have unset the setting.
            let is_current = wanted.map_or(config.revision, |s| s.revision) <= status.revision;
            let state = match reported.filter(|_| is_current).map(|s| s.state()) {
                Some(_) if member.silent => State::Unknown,
                Some(v1::setting_status::State::Applied) => State::Applied,
                Some(v1::setting_status::State::PendingRestart) => State::PendingRestart,
                Some(v1::setting_status::State::Rejected) => State::Rejected,
                Some(v1::setting_status::State::Overridden) => State::Overridden,
                Some(v1::setting_status::State::Unspecified) | None => State::Waiting,
            };
            Setting {
                name: name.clone(),
                wanted: wanted.map(|s| s.value.clone()),
                running: reported.filter(|_| !member.silent).map(|s| s.running.clone()).unwrap_or_default(),
                state,
                message: reported.filter(|_| is_current).map(|s| s.message.clone()).unwrap_or_default(),
            }
        };
        Member {
            settings: names.collect::<BTreeSet<_>>().into_iter().map(setting).collect(),
            name: member.name,
            supported: true,
            behind: status.revision != config.revision,
            restart_requested: status.restart_revision < config.restart_revision,
            last_seen_ms: member.last_seen.map(ago_ms),
        }
    }
}

impl Show for GroupConfig {
    fn page(&self) -> Page {
        let row = |(member, setting): (&Member, &Setting)| {
            vec![
                setting.name.clone(),
                setting.wanted.clone().unwrap_or_else(|| "(default)".to_owned()),
                member.name.clone(),
                setting.running.clone(),
                setting.state.as_str().to_owned(),
            ]
        };
        let columns = ["SETTING", "WANTED", "MEMBER", "RUNNING", "STATE"].map(col);
        let page = table(columns, self.rows().map(row)).or("not set; PostgreSQL's default applies");
        match self.notes() {
            notes if notes.is_empty() => page,
            notes => page.and(Page::sentences(notes.join("\n"))),
        }
    }
}
