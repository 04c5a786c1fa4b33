//! The section `groups`.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use reeve_client::v1;
use reeve_client::v1::manage_replication_request::{Action, SetMaintenance};
use reeve_convert::time;
use reeve_domain::consequence::some_names;
use reeve_domain::group::config::protected::setting_name;
use reeve_domain::group::policy::SLOW_STATEMENT_MS;
use reeve_domain::group::replication::LEASE_MS;
use reeve_domain::group::updates::window::Window;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::commands::apply::diff::Difference;
use crate::commands::apply::kind::{Change, Findings, Kind, Unlisted};
use crate::commands::apply::plan::{Pair, Plan};
use crate::commands::apply::values::{Time, is_default, normalize_name};
use crate::commands::group::config::views::{GroupConfig, State};
use crate::commands::group::{config, fetch_all, lease, manage, wait};
use crate::failure::Failure;
use crate::session::Session;

const DEFAULT_LEASE: Time = Time(Duration::from_millis(LEASE_MS));

/// The settings of a group that exists. A group is created by its first host.
#[derive(Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Group {
    /// As in `reeve group ls`.
    name: String,
    /// PostgreSQL's settings, with values as in postgresql.conf.
    #[serde(default, skip_serializing_if = "is_default")]
    settings: BTreeMap<String, String>,
    /// When PostgreSQL may restart after an update, such as "sun 02:00-04:00 UTC". Default: at any time.
    #[serde(default, skip_serializing_if = "is_default")]
    maintenance_window: String,
    /// Whether PostgreSQL restarts by itself after an update. Default: true.
    #[serde(skip_serializing_if = "Option::is_none")]
    automatic_restarts: Option<bool>,
    /// Statements that take longer are logged, without their values. From 100ms to 1h. Default: none are logged.
    #[serde(skip_serializing_if = "Option::is_none")]
    slow_statement_threshold: Option<Time>,
    /// How long the group's site may work without the registry; at most 30d.
    #[serde(skip_serializing_if = "Option::is_none")]
    offline_limit: Option<Time>,
    /// The enrolled services at that site.
    #[serde(default, skip_serializing_if = "is_default")]
    offline_services: Vec<String>,
    /// Whether commits wait for standbys. Default: strict from three members in the primary's region, else available.
    #[serde(skip_serializing_if = "Option::is_none")]
    durability: Option<Durability>,
    /// How soon a lost primary is replaced, from 1s to 60s. If omitted, the group keeps its lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<Time>,
    /// The stored settings that a member does not use, each with the value that it uses.
    #[serde(skip)]
    not_in_effect: BTreeMap<String, String>,
    /// The members that have not reported on the stored settings.
    #[serde(skip)]
    behind: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Durability {
    Strict,
    Available,
    Async,
}

impl Kind for Group {
    const KEY: &'static str = "groups";
    const NOUN: &'static str = "group";
    const UNLISTED: Unlisted = Unlisted::NeverDrift;

    fn name(&self) -> String {
        self.name.clone()
    }

    fn normalize(&mut self, _: &Path) -> Result<(), String> {
        normalize_name("name", &mut self.name)?;
        for (given, value) in std::mem::take(&mut self.settings) {
            let name = setting_name(&given).map_err(|why| format!("settings: {given:?}: {why}"))?;
            if self.settings.insert(name, value).is_some() {
                return Err(format!("settings: {given} is given twice"));
            }
        }
        if !self.maintenance_window.is_empty() {
            let window = Window::parse(&self.maintenance_window);
            self.maintenance_window = window.map_err(|why| format!("maintenance_window: {why}"))?.to_string();
        }
        self.automatic_restarts = self.automatic_restarts.filter(|is_on| !is_on);
        if let Some(Time(length)) = self.slow_statement_threshold
            && !u32::try_from(length.as_millis()).is_ok_and(|ms| SLOW_STATEMENT_MS.contains(&ms))
        {
            return Err(
                "slow_statement_threshold: must be from 100ms to 1h; omit it to log nothing".to_owned()
            );
        }
        for service in &mut self.offline_services {
            normalize_name("offline_services", service)?;
        }
        self.offline_services.sort();
        self.offline_services.dedup();
        if self.offline_limit.is_none() && !self.offline_services.is_empty() {
            return Err("offline_services: needs offline_limit".to_owned());
        }
        Ok(())
    }

    async fn observe(session: &Session) -> Result<Vec<Group>, Failure> {
        let mut groups = Vec::new();
        for wire in fetch_all(session, "", None).await?.groups.into_iter().filter(is_in_use) {
            let config = match wire.external {
                Some(_) => None,
                None => Some(wait::fetch(session, &wire.name).await?),
            };
            groups.push(Group::of(wire, config.as_ref()));
        }
        Ok(groups)
    }

    fn plan(pairs: &[Pair<'_, Group>], fleet: &[Group], plan: &mut Plan) {
        for pair in pairs {
            let Some(current) = pair.current else {
                plan.refuse(pair, unknown(fleet));
                continue;
            };
            // A lease suits the hosts, and whatever set them up may have chosen it.
            let had = current.lease.unwrap_or(DEFAULT_LEASE);
            let from = Group { lease: Some(had), ..current.clone() };
            let to = Group { lease: pair.wanted.lease.or(Some(had)), ..pair.wanted.clone() };
            let update = Update::between(&from, &to);
            let mut step = Pair { position: pair.position, wanted: &to, current: Some(&from) }.step(update);
            // The registry keeps a value that PostgreSQL has rejected, so equal values do not mean that the job is done.
            for (name, running) in &from.not_in_effect {
                if let Some(value) =
                    to.settings.get(name).filter(|value| from.settings.get(name) == Some(value))
                {
                    step.differences.push(Difference {
                        field: format!("settings.{name}"),
                        from: running.as_str().into(),
                        to: value.as_str().into(),
                    });
                }
            }
            if !from.behind.is_empty() {
                let members = some_names(&from.behind);
                plan.not_checked
                    .push(format!("group {}: whether its settings are in effect on {members}", to.name));
            }
            plan.add(step);
        }
    }
}

/// A recovery leaves the lost group in the registry, fenced and empty. Settings for it would reach no server.
fn is_in_use(group: &v1::Group) -> bool {
    !group.fenced || group.databases > 0
}

fn unknown(fleet: &[Group]) -> String {
    let why = "no host has created it yet, or it is fenced and empty, as a lost group is after a recovery";
    match fleet {
        [] => why.to_owned(),
        _ => format!("{why}; the groups in use are {}", some_names(fleet.iter().map(|group| &group.name))),
    }
}

impl Group {
    /// An external group has no `config`.
    fn of(wire: v1::Group, config: Option<&GroupConfig>) -> Group {
        let read = |length: Option<prost_types::Duration>| time::length(&length?).map(Time);
        let rows = config.into_iter().flat_map(GroupConfig::rows).map(|(_, setting)| setting);
        let unused = rows
            .filter(|one| one.wanted.is_some() && matches!(one.state, State::Rejected | State::Overridden));
        let members = config.into_iter().flat_map(|config| &config.members);
        Group {
            durability: match wire.chosen_durability() {
                v1::Durability::Unspecified => None,
                v1::Durability::Strict => Some(Durability::Strict),
                v1::Durability::Available => Some(Durability::Available),
                v1::Durability::Async => Some(Durability::Async),
            },
            name: wire.name,
            settings: config.map(|config| config.settings.clone()).unwrap_or_default(),
            maintenance_window: wire.maintenance_window,
            automatic_restarts: wire.automatic_restarts_off.then_some(false),
            slow_statement_threshold: read(wire.slow_statement_threshold),
            offline_limit: read(wire.offline_limit),
            offline_services: wire.offline_services,
            lease: read(wire.lease),
            not_in_effect: unused.map(|setting| (setting.name.clone(), setting.running.clone())).collect(),
            behind: members.filter(|member| member.behind).map(|member| member.name.clone()).collect(),
        }
    }
}

/// Only what differs, so that a policy or an approval concerns only what changes.
struct Update {
    group: String,
    actions: Vec<Action>,
    offline: Option<v1::SetOfflineLimitRequest>,
    set: Vec<v1::PostgresSetting>,
    unset: Vec<String>,
}

impl Update {
    fn between(from: &Group, to: &Group) -> Update {
        let write = |length: Option<Time>| length.map(|length| time::duration(length.0));
        let mut actions = Vec::new();
        if from.maintenance_window != to.maintenance_window
            || from.automatic_restarts != to.automatic_restarts
        {
            actions.push(Action::SetMaintenance(SetMaintenance {
                automatic_restarts: Some(to.automatic_restarts.unwrap_or(true)),
                window: Some(to.maintenance_window.clone()),
            }));
        }
        if from.slow_statement_threshold != to.slow_statement_threshold {
            actions.push(Action::SetSlowStatementThreshold(
                write(to.slow_statement_threshold).unwrap_or_default(),
            ));
        }
        if from.durability != to.durability {
            let durability = match to.durability {
                None => v1::Durability::Unspecified,
                Some(Durability::Strict) => v1::Durability::Strict,
                Some(Durability::Available) => v1::Durability::Available,
                Some(Durability::Async) => v1::Durability::Async,
            };
            actions.push(Action::SetDurability(durability.into()));
        }
        if from.lease != to.lease {
            actions.extend(write(to.lease).map(Action::SetLease));
        }
        let is_same_site =
            from.offline_limit == to.offline_limit && from.offline_services == to.offline_services;
        let offline = (!is_same_site).then(|| v1::SetOfflineLimitRequest {
            group: to.name.clone(),
            limit: write(to.offline_limit),
            services: to.offline_services.clone(),
            ..Default::default()
        });
        let mut set = Vec::new();
        for (name, value) in &to.settings {
            if from.settings.get(name) != Some(value) || from.not_in_effect.contains_key(name) {
                set.push(v1::PostgresSetting { name: name.clone(), value: value.clone(), revision: 0 });
            }
        }
        let unset = from.settings.keys().filter(|name| !to.settings.contains_key(*name)).cloned().collect();
        Update { group: to.name.clone(), actions, offline, set, unset }
    }

    async fn manage(&self, action: &Action, session: &Session, validate_only: bool) -> Result<(), Failure> {
        let request = session.ask(v1::ManageReplicationRequest {
            request_id: reeve_client::request_id(),
            group: self.group.clone(),
            validate_only,
            action: Some(action.clone()),
            ..Default::default()
        });
        let status = session.api()?.groups().manage_replication(request).await?.into_inner().status;
        let pending: fn(&v1::ReplicationStatus) -> Option<String> = match action {
            Action::SetDurability(_) if !validate_only => manage::quorum_pending,
            Action::SetLease(_) if !validate_only => lease::pending,
            _ => return Ok(()),
        };
        wait::for_replication(session, &self.group, status.unwrap_or_default(), pending).await.map(drop)
    }

    /// Only PostgreSQL can check a name or a value. So a setting is reset only after the new ones are in effect, since
    /// one of them may be its misspelling.
    fn config_requests(&self) -> Vec<v1::UpdateGroupConfigRequest> {
        let empty = v1::UpdateGroupConfigRequest { group: self.group.clone(), ..Default::default() };
        let mut requests = vec![
            v1::UpdateGroupConfigRequest { set: self.set.clone(), ..empty.clone() },
            v1::UpdateGroupConfigRequest { unset: self.unset.clone(), ..empty },
        ];
        requests.retain(|request| !request.set.is_empty() || !request.unset.is_empty());
        requests
    }

    async fn configure(
        &self,
        request: v1::UpdateGroupConfigRequest,
        session: &Session,
        validate_only: bool,
    ) -> Result<(), Failure> {
        let group = &self.group;
        let names: Vec<String> =
            request.set.iter().map(|one| &one.name).chain(&request.unset).cloned().collect();
        let request_id = reeve_client::request_id();
        let request = session.ask(v1::UpdateGroupConfigRequest { request_id, validate_only, ..request });
        let answer = session.api()?.groups().update_group_config(request).await;
        let answer = answer.map_err(|status| config::without_position(status.into()))?.into_inner();
        if validate_only {
            config::report_own_values(group, &names, session).await;
            return Ok(());
        }
        let stored = GroupConfig::new(group, &answer.config.unwrap_or_default(), &answer.members);
        let reported = wait::until_done(session, stored, |member| member.behind, "has reported").await?;
        let reported = reported.only(&names);
        if reported.rows().any(|(_, setting)| setting.state == State::PendingRestart) {
            session.print_warning(&format!(
                "warning: some settings of group {group} take effect only after `reeve group restart {group}`"
            ));
        }
        config::verdict(&reported).map_err(|failure| failure.fix("correct that setting"))
    }
}

impl Change for Update {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        for request in self.config_requests() {
            self.configure(request, session, validate_only).await?;
        }
        for action in &self.actions {
            self.manage(action, session, validate_only).await?;
        }
        if let Some(offline) = self.offline.clone() {
            let request = v1::SetOfflineLimitRequest {
                request_id: reeve_client::request_id(),
                validate_only,
                ..offline
            };
            session.api()?.groups().set_offline_limit(session.ask(request)).await?;
        }
        let not_checked = (!self.set.is_empty()).then(|| "whether PostgreSQL accepts the values".to_owned());
        Ok(Findings { not_checked: not_checked.into_iter().collect(), ..Findings::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::apply::tests::{assert_export_matches, shown};
    use crate::output::ToJson;

    const FULL: &str = "{name: vn-1, settings: {Work_Mem: 16MB, jit: off, random_page_cost: 1.10}, \
        maintenance_window: Sunday 2:00-4:00, automatic_restarts: false, slow_statement_threshold: 1000ms, \
        offline_limit: 48h, offline_services: [lab, EHR, lab], durability: async, lease: 15s}";

    fn listed(yaml: &str) -> Group {
        let mut group: Group = serde_saphyr::from_str(yaml).unwrap();
        group.normalize(Path::new("")).unwrap();
        group
    }

    #[test]
    fn an_omitted_field_returns_to_its_default_except_the_lease() {
        let fleet = "groups: [{name: a, settings: {jit: off}, lease: 15s}, {name: b}]";
        for (fields, expected) in [
            ("name: a, settings: {JIT: 'off'}, automatic_restarts: true", "0 to update"),
            ("name: b, lease: 3s", "0 to update"),
            ("name: a", "update group a (f:1)\n  - settings.jit: \"off\""),
            ("name: a, lease: 3s", r#"~ lease: "15s" -> "3s""#),
            ("name: b, lease: 1m", r#"~ lease: "3s" -> "1m""#),
            ("name: c", "f:1: group c: no host has created it yet, or it is fenced and empty"),
            ("name: c", "the groups in use are a, b"),
            ("name: b, settings: {'a b': 1}", "f:1: settings: \"a b\""),
            ("name: b, settings: {JIT: on, jit: off}", "f:1: settings: jit is given twice"),
            ("name: b, maintenance_window: soon", "f:1: maintenance_window: must look like"),
            ("name: b, slow_statement_threshold: 0s", "f:1: slow_statement_threshold: must be"),
            ("name: b, offline_services: [ehr]", "f:1: offline_services: needs offline_limit"),
            ("name: b, durability: fast", "f:1: unknown variant `fast`"),
        ] {
            let text = shown(fleet, &format!("groups: [{{{fields}}}]"));
            assert!(text.contains(expected), "{fields}\n{text}");
        }
    }

    #[test]
    fn an_export_matches_its_fleet() {
        assert_export_matches(&format!("groups: [{FULL}, {{name: vn-2}}]"));
    }

    #[test]
    fn the_registrys_group_has_the_listed_form() {
        let wire = v1::Group {
            name: "vn-1".to_owned(),
            maintenance_window: "sun 02:00-04:00 UTC".to_owned(),
            automatic_restarts_off: true,
            slow_statement_threshold: Some(time::millis(1_000)),
            offline_limit: Some(time::millis(172_800_000)),
            offline_services: vec!["ehr".to_owned(), "lab".to_owned()],
            chosen_durability: v1::Durability::Async.into(),
            lease: Some(time::millis(15_000)),
            ..Default::default()
        };
        let settings = [("jit", "off"), ("random_page_cost", "1.10"), ("work_mem", "16MB")];
        let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let config = GroupConfig { group: wire.name.clone(), settings, members: Vec::new() };
        assert_eq!(Group::of(wire, Some(&config)).to_json(), listed(FULL).to_json());
    }

    #[test]
    fn only_what_differs_is_sent() {
        let (full, bare) = (listed(FULL), listed("{name: vn-1, lease: 3s}"));
        let not_in_effect = BTreeMap::from([("jit".to_owned(), "on".to_owned())]);
        let rejected = Group { not_in_effect, ..full.clone() };
        for (from, to, expected) in [
            (&full, &full, (0, false, 0, 0)),
            (&bare, &full, (4, true, 3, 0)),
            (&full, &bare, (4, true, 0, 3)),
            (&rejected, &full, (0, false, 1, 0)),
        ] {
            let update = Update::between(from, to);
            assert_eq!(
                (update.actions.len(), update.offline.is_some(), update.set.len(), update.unset.len()),
                expected
            );
        }
    }

    #[test]
    fn a_setting_is_reset_only_after_the_new_ones_are_set() {
        let [from, to] =
            ["work_mem", "work_mme"].map(|name| listed(&format!("{{name: a, settings: {{{name}: 8MB}}}}")));
        let requests = Update::between(&from, &to).config_requests();
        let counts: Vec<_> =
            requests.iter().map(|request| (request.set.len(), request.unset.len())).collect();
        assert_eq!(counts, [(1, 0), (0, 1)]);
        assert!(Update::between(&from, &from).config_requests().is_empty());
    }

    #[test]
    fn only_a_fenced_and_empty_group_is_out_of_use() {
        for (fenced, databases, expected) in [(false, 0, true), (true, 1, true), (true, 0, false)] {
            assert_eq!(is_in_use(&v1::Group { fenced, databases, ..Default::default() }), expected);
        }
    }
}
