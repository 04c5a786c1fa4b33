//! The report of a recovery or of its dry run: every tenant, and what the operator must do next.

use std::collections::BTreeSet;

use reeve_client::v1::{EvacuatedTenant, Evacuation, evacuated_tenant};
use reeve_domain::cluster::registry_restore::forecast::{
    Expected, Forecast, GroupForecast, Obstacle, TenantForecast,
};
use reeve_domain::cluster::registry_restore::found_store::Note;
use reeve_domain::tenant::Status;
use serde::{Deserialize, Serialize};

use super::check::Checked;
use super::groups::Recovered;
use super::key;
use super::progress::Progress;
use super::source::Source;
use crate::commands::group::evacuation;
use crate::commands::group::evacuation::unknown::{self, UnknownDatabases};
use crate::commands::host::machine::Machine;
use crate::failure::Failure;
use crate::output::{Page, Show, col, lines, pairs, table, time, to_the_second, wide, wrap};

const GUIDE: &str = "docs/guides/disaster-recovery.md";

#[derive(Serialize)]
pub(super) struct Report {
    cluster: String,
    /// When the registry's backup was made. The registry has lost all later changes.
    registry_backup_time: String,
    /// The registry's new address, which services must use. Empty in a dry run without root privileges.
    address: String,
    console: String,
    /// The new group. Empty if no group is recovered.
    group: String,
    /// The services whose identities are valid in the recovered registry.
    services: Vec<String>,
    tenants: Vec<Row>,
    #[serde(flatten)]
    unknown: UnknownDatabases,
    notes: Vec<Note>,
}

#[derive(Serialize)]
struct Row {
    tenant: String,
    id: String,
    /// The group that the tenant was on in the registry's backup.
    from_group: String,
    #[serde(flatten)]
    outcome: Outcome,
    /// The command that the operator should run next, if the tenant was not recovered.
    next: String,
}

/// The result of the recovery for one tenant.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Outcome {
    pub state: State,
    /// "server", "archive" or "backup".
    method: String,
    /// The tenant has everything that was committed by this time. With the state `expected`, the time is an estimate.
    data_time: String,
    pub operation: String,
    pub error: String,
    warnings: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    Recovered,
    /// A dry run predicts that the tenant will be recovered.
    Expected,
    /// The tenant was deleted after the registry's backup.
    Deleted,
    /// The tenant's operation needs an operator.
    Stuck,
    #[default]
    NotRecovered,
}

impl Outcome {
    pub(super) fn of(tenant: &EvacuatedTenant) -> Outcome {
        Outcome {
            state: match tenant.state() {
                evacuated_tenant::State::Done => State::Recovered,
                evacuated_tenant::State::Deleted => State::Deleted,
                evacuated_tenant::State::Stuck => State::Stuck,
                _ => State::NotRecovered,
            },
            method: evacuation::method_of(tenant),
            data_time: time(tenant.data_time),
            operation: tenant.operation_id.clone(),
            error: evacuation::error_of(tenant),
            warnings: tenant.warnings.clone(),
        }
    }

    fn expected(method: &str, data_time: String) -> Outcome {
        Outcome { state: State::Expected, method: method.to_owned(), data_time, ..Outcome::default() }
    }

    fn failed(error: String) -> Outcome {
        Outcome { error, ..Outcome::default() }
    }
}

/// The inputs of a report.
struct Facts<'a> {
    forecast: &'a Forecast,
    answering: &'a BTreeSet<String>,
    postgres: Option<u32>,
    /// `None` in a dry run, unless an earlier run has begun the recovery.
    progress: Option<&'a Progress>,
    is_dry_run: bool,
}

impl Report {
    /// The report of a dry run.
    pub(super) fn expected(
        checked: &Checked,
        progress: Option<&Progress>,
        machine: Option<&Machine>,
        source: &Source,
    ) -> Report {
        let Checked { forecast, answering, postgres, .. } = checked;
        let facts = Facts { forecast, answering, postgres: *postgres, progress, is_dry_run: true };
        let mut report = Report::new(&facts, &[], machine, &source.key);
        report.notes.push(Note::new(
            "not checked: whether the WAL replays, and whether it holds tenants that the registry does not know",
            "the recovery itself reports both",
        ));
        report
    }

    pub(super) fn actual(progress: &Progress, run: &Recovered, machine: &Machine, source: &Source) -> Report {
        let facts = Facts {
            forecast: &progress.forecast,
            answering: &run.answering,
            postgres: progress.postgres,
            progress: Some(progress),
            is_dry_run: false,
        };
        Report::new(&facts, &run.evacuations, Some(machine), &source.key)
    }

    fn new(facts: &Facts, recoveries: &[Evacuation], machine: Option<&Machine>, key: &str) -> Report {
        let forecast = facts.forecast;
        let mut tenants = Vec::new();
        for group in &forecast.groups {
            tenants.extend(group.tenants.iter().map(|tenant| facts.row(group, tenant)));
        }
        tenants.sort_by(|a, b| a.tenant.cmp(&b.tenant));
        let all = Evacuation {
            archive_listed: !facts.is_dry_run && recoveries.iter().all(|one| one.archive_listed),
            unknown_databases: recoveries.iter().flat_map(|one| one.unknown_databases.clone()).collect(),
            ..Evacuation::default()
        };
        let mut notes = facts.notes(machine, key);
        notes.extend(recoveries.iter().filter_map(unknown::warning).map(|warning| Note::new(warning, "")));
        let has_group = forecast.groups.iter().any(|group| facts.obstacle(group).is_none());
        Report {
            cluster: forecast.cluster.clone(),
            registry_backup_time: forecast.saved.rfc3339(),
            address: machine.map(|machine| machine.advertised().api).unwrap_or_default(),
            console: machine.map(Machine::console_url).unwrap_or_default(),
            group: if has_group { forecast.new_group.to_string() } else { String::new() },
            services: forecast.services.clone(),
            tenants,
            unknown: UnknownDatabases::of(&all),
            notes,
        }
    }

    fn count(&self, states: &[State]) -> usize {
        self.tenants.iter().filter(|row| states.contains(&row.outcome.state)).count()
    }

    /// The first line of a dry run.
    pub(super) fn summary(&self) -> String {
        let count = self.count(&[State::Recovered, State::Expected]);
        format!("this would recover the registry and {count} of {} tenants", self.tenants.len())
    }

    /// Fails if a tenant is not recovered.
    pub(super) fn verdict(&self) -> Result<(), Failure> {
        match self.count(&[State::NotRecovered, State::Stuck]) {
            0 => Ok(()),
            count => Err(Failure::error(
                format!("not recovered: {count} of {} tenants", self.tenants.len()),
                "the report gives each tenant's reason and next command",
            )),
        }
    }
}

impl Facts<'_> {
    fn obstacle(&self, group: &GroupForecast) -> Option<Obstacle> {
        let is_lost = self.progress.is_some_and(|progress| progress.lost.contains(&group.name));
        self.forecast.obstacle(group, self.answering, self.postgres).filter(|_| !is_lost)
    }

    fn row(&self, group: &GroupForecast, tenant: &TenantForecast) -> Row {
        let (name, slug, new) = (&group.name, &tenant.slug, &self.forecast.new_group);
        let known = self.progress.and_then(|progress| progress.outcomes.get(tenant.id.as_str()));
        let retry = format!("reeve group recover {name} --to {new} --tenants {slug}");
        let give_up = format!("reeve tenant delete {slug} --no-backup");
        let (outcome, next) = match (known, self.obstacle(group), &tenant.source) {
            (Some(known), ..) if known.state == State::Stuck => {
                (known.clone(), format!("reeve op get {}", known.operation))
            }
            (Some(known), ..) if known.state != State::NotRecovered => (known.clone(), String::new()),
            (_, Some(obstacle), _) => {
                let note = left_alone(group, &obstacle);
                (Outcome::failed(note.what), note.next)
            }
            (_, _, Expected::OtherStore(store)) => (
                Outcome::failed(format!("its newest data is in the store {store}")),
                format!("make that store reachable, then run: {retry}"),
            ),
            (_, _, Expected::Unfinished(Status::Provisioning)) => (
                Outcome::failed(
                    "it was being created in the registry's backup; the WAL archive may hold its database"
                        .to_owned(),
                ),
                format!("reeve tenant reclaim {} {slug}", tenant.id),
            ),
            (_, _, Expected::Unfinished(status)) => {
                (Outcome::failed(format!("it was {} in the registry's backup", status.as_str())), give_up)
            }
            (known, _, Expected::Nothing) => {
                let none = || Outcome::failed("it is in no WAL archive and has no backup".to_owned());
                (known.cloned().unwrap_or_else(none), give_up)
            }
            (Some(known), ..) => (
                known.clone(),
                format!("fix the cause and repeat the command, or run: {retry} --from-backups"),
            ),
            _ if !self.is_dry_run => (
                Outcome::failed(format!("it was no longer on {name}")),
                format!("reeve tenant status {slug}"),
            ),
            (_, _, Expected::Archive(end)) => (Outcome::expected("archive", end.rfc3339()), String::new()),
            (_, _, Expected::Backup(taken)) => (Outcome::expected("backup", taken.rfc3339()), String::new()),
        };
        Row {
            tenant: slug.to_string(),
            id: tenant.id.to_string(),
            from_group: name.to_string(),
            outcome,
            next,
        }
    }

    fn notes(&self, machine: Option<&Machine>, key: &str) -> Vec<Note> {
        let forecast = self.forecast;
        let mut notes = vec![Note::new(
            format!(
                "the registry has lost its changes after {}, such as enrollments, revocations, new domains and holds",
                to_the_second(&forecast.saved.rfc3339())
            ),
            format!("repeat them; see \"After the recovery\" in {GUIDE}"),
        )];
        notes.extend(forecast.notes.iter().cloned());
        for group in &forecast.groups {
            match self.obstacle(group) {
                // Only a group without tenants needs a note. For other groups, the tenants' rows show the obstacle.
                Some(obstacle) if group.tenants.is_empty() => notes.push(left_alone(group, &obstacle)),
                None if group.has_settings => notes.push(Note::new(
                    format!("{} does not get the PostgreSQL settings of {}", forecast.new_group, group.name),
                    format!("reeve group config get {}", group.name),
                )),
                _ => {}
            }
        }
        let Some(machine) = machine else {
            notes.push(Note::new("not checked: this machine", "repeat the dry run with sudo"));
            return notes;
        };
        let address = machine.advertised().api;
        if !forecast.nodes.contains(&address) {
            notes.push(Note::new(
                format!(
                    "services and people keep their identities, but know the address {}",
                    forecast.nodes.join(", ")
                ),
                format!("give them the address {address}"),
            ));
        }
        if machine.allows_only_itself() {
            notes.push(Note::new(
                "without --allow, a tenant that has no allowlist accepts connections only from this machine",
                "add your services' networks to postgres.default_cidrs in agent.toml, and restart the agent",
            ));
        }
        if key::is_recovery_key(key) {
            let copy = machine.account.folder(&forecast.cluster).join("root.key");
            notes.push(Note::new(
                format!(
                    "the recovery key is kept in {} and {}",
                    machine.root_key().display(),
                    copy.display()
                ),
                "see \"After a restore of the registry\" in docs/guides/keys.md",
            ));
        }
        notes
    }
}

/// Explains why a group is not recovered, and what the operator should do next.
fn left_alone(group: &GroupForecast, obstacle: &Obstacle) -> Note {
    let GroupForecast { name, region, primary, .. } = group;
    let recover = format!("reeve group fence {name}; reeve group recover {name} --to GROUP");
    match obstacle {
        Obstacle::External => Note::new(
            format!("{name} is an external group, whose server Reeve does not restore"),
            format!(
                "if its agent is lost: reeve host invite agent HOST --name {primary} --region {region} --group {name} \
                 --external URL"
            ),
        ),
        Obstacle::Answers(address) => Note::new(
            format!("a server of {name} answers at {address}, so the group is left alone"),
            "give its agents the new registry's address; or stop the server for good, and repeat the command",
        ),
        Obstacle::OtherRegion => Note::new(
            format!("{name} is in the region {region}, and this store is not"),
            format!("add a group in {region}, then run: {recover}"),
        ),
        Obstacle::OtherVersion(major) => Note::new(
            format!("{name} ran PostgreSQL {major}, and the new group does not"),
            format!("add a group with PostgreSQL {major}, then run: {recover}"),
        ),
    }
}

impl Show for Report {
    fn lines(&self) -> Vec<String> {
        lines(&self.tenants)
    }

    fn page(&self) -> Page {
        let row = |row: &Row| {
            let Outcome { state, method, data_time, operation, .. } = &row.outcome;
            let (state, until) = match state {
                State::Recovered if data_time.is_empty() => ("recovered", "not checked".to_owned()),
                State::Recovered => ("recovered", to_the_second(data_time)),
                State::Expected => ("expected", format!("about {}", to_the_second(data_time))),
                State::Deleted => ("deleted", String::new()),
                State::Stuck => ("stuck", String::new()),
                State::NotRecovered => ("not recovered", String::new()),
            };
            let method = if until.is_empty() { String::new() } else { method.clone() };
            vec![row.tenant.clone(), state.to_owned(), method, until, row.id.clone(), operation.clone()]
        };
        let head =
            [col("TENANT"), col("STATE"), col("FROM"), col("RESTORED TO"), wide("ID"), wide("OPERATION")];
        let mut page = pairs([
            ("cluster", self.cluster.clone()),
            ("registry as of", to_the_second(&self.registry_backup_time)),
            ("address", self.address.clone()),
            ("console", self.console.clone()),
            ("new group", self.group.clone()),
            ("services", self.services.join(", ")),
        ])
        .and(table(head, self.tenants.iter().map(row)).or("the registry's backup has no tenants"));
        let problems = self.tenants.iter().filter(|row| !row.outcome.error.is_empty());
        let problems: Vec<Vec<String>> =
            problems.map(|row| vec![row.tenant.clone(), with_next(&row.outcome.error, &row.next)]).collect();
        if !problems.is_empty() {
            page = page.and(table([col("TENANT"), wrap("WHY")], problems));
        }
        let warnings = self.tenants.iter().map(|row| (&row.tenant, &row.outcome.warnings));
        let page = self.unknown.add_to(evacuation::with_warnings(page, warnings));
        let notes: Vec<String> =
            self.notes.iter().map(|note| format!("- {}", with_next(&note.what, &note.next))).collect();
        page.and(Page::sentences(notes.join("\n")).under("Notes:"))
    }
}

fn with_next(what: &str, next: &str) -> String {
    if next.is_empty() { what.to_owned() } else { format!("{what}\n  next: {next}") }
}

#[cfg(test)]
mod tests {
    use reeve_domain::values::{Name, Slug};
    use reeve_domain::{Stamp, TenantId};

    use super::*;
    use crate::commands::recover::source::Restored;
    use crate::output::ToJson;

    fn group(name: &str, region: &str, tenants: &[(u64, &str, Expected)]) -> GroupForecast {
        let tenant = |(id, slug, source): &(u64, &str, Expected)| TenantForecast {
            id: TenantId::from_random(*id),
            slug: Slug::parse(slug).unwrap(),
            source: source.clone(),
        };
        GroupForecast {
            name: Name::parse(name).unwrap(),
            region: Name::parse(region).unwrap(),
            primary: Name::parse(name).unwrap(),
            is_external: false,
            addresses: vec![format!("{name}.example:5432")],
            postgres: Some(15),
            has_settings: false,
            tenants: tenants.iter().map(tenant).collect(),
        }
    }

    fn forecast() -> Forecast {
        let archive = Expected::Archive(Stamp(60_000));
        Forecast {
            cluster: "hospital".to_owned(),
            saved: Stamp(1_000),
            region: Name::parse("vn").unwrap(),
            new_group: Name::parse("vn-3").unwrap(),
            nodes: Vec::new(),
            peers: Vec::new(),
            services: Vec::new(),
            groups: vec![
                group("vn-1", "vn", &[(1, "cho-ray", archive.clone()), (2, "tu-du", Expected::Nothing)]),
                group("vn-2", "vn", &[(3, "bach-mai", archive.clone())]),
                group("eu-1", "eu", &[(4, "charite", archive)]),
            ],
            notes: Vec::new(),
        }
    }

    fn report(answering: &[&str], progress: Option<&Progress>) -> Report {
        let forecast = forecast();
        let answering: BTreeSet<String> = answering.iter().map(|address| (*address).to_owned()).collect();
        let is_dry_run = progress.is_none();
        let facts =
            Facts { forecast: &forecast, answering: &answering, postgres: Some(15), progress, is_dry_run };
        Report::new(&facts, &[], None, "")
    }

    #[test]
    fn a_dry_run_lists_every_tenant_with_a_time_or_a_next_command() {
        let report = report(&["vn-2.example:5432"], None);
        assert_eq!(report.summary(), "this would recover the registry and 1 of 4 tenants");
        assert_eq!(report.verdict().unwrap_err().what, "not recovered: 3 of 4 tenants");
        let text = report.table();
        for expected in [
            "about 1970-01-01T00:01:00Z",
            "answers at vn-2.example:5432",
            "reeve group recover eu-1",
            "reeve tenant delete tu-du --no-backup",
            "has lost its changes after 1970-01-01T00:00:01Z",
        ] {
            assert!(text.contains(expected), "{expected}: {text}");
        }
    }

    #[test]
    fn a_report_shows_the_time_reached_and_never_the_time_expected() {
        let restored = Restored { forecast: forecast(), cluster_id: String::new(), node_id: 0 };
        let mut progress = Progress::new(restored, "file:///mnt/backups", String::new(), Some(15));
        progress.lost.insert(Name::parse("vn-1").unwrap());
        let done = EvacuatedTenant {
            state: evacuated_tenant::State::Done.into(),
            data_time: Some(prost_types::Timestamp { seconds: 30, nanos: 0 }),
            ..Default::default()
        };
        progress.outcomes.insert(TenantId::from_random(1).to_string(), Outcome::of(&done));
        // The new server answers at the lost group's address.
        let json = report(&["vn-1.example:5432"], Some(&progress)).to_json();
        let rows = json["tenants"].as_array().unwrap();
        let states: Vec<&str> = rows.iter().map(|row| row["state"].as_str().unwrap()).collect();
        assert_eq!(states, ["not_recovered", "not_recovered", "recovered", "not_recovered"]);
        assert_eq!(rows[0]["data_time"], "");
        assert_eq!(rows[2]["data_time"], "1970-01-01T00:00:30Z");
        assert_eq!(rows[3]["next"], "reeve tenant delete tu-du --no-backup");
    }
}
