//! The report of a recovery or of its dry run: every tenant, and what the operator must do next.

use std::collections::BTreeSet;
use std::time::Duration;

use reeve_client::v1::Evacuation;
use reeve_domain::cluster::registry_restore::forecast::GroupForecast;
use reeve_domain::cluster::registry_restore::recovery_store::Note;
use reeve_installer::machine::Machine;
use serde::Serialize;

use super::advice::{Facts, Row};
use super::check::Checked;
use super::groups::Recovered;
use super::outcome::{Outcome, State};
use super::progress::Progress;
use super::source::Source;
use crate::commands::group::evacuation;
use crate::commands::group::evacuation::unknown::{self, UnknownDatabases};
use crate::failure::Failure;
use crate::output::{Page, Show, col, lines, pairs, rounded_duration, table, to_the_second, wide, wrap};

#[derive(Serialize)]
pub(super) struct Report {
    cluster: String,
    /// The store's region.
    region: String,
    /// When the registry's backup was made. The registry has lost all later changes.
    registry_backup_time: String,
    /// The registry's new address, which services must use. Empty in a dry run without root privileges.
    address: String,
    console: String,
    /// The new group that takes the largest lost group. Empty if no group is recovered.
    group: String,
    old_groups: Vec<OldGroup>,
    /// In a dry run, the addresses of the old fleet at which a server answers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    answering: Vec<String>,
    /// In a dry run, what would prevent the recovery.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    failed_checks: Vec<String>,
    /// The services whose identities are valid in the recovered registry.
    services: Vec<String>,
    tenants: Vec<Row>,
    #[serde(flatten)]
    unknown: UnknownDatabases,
    notes: Vec<Note>,
    /// How long a rehearsal took.
    #[serde(skip_serializing_if = "Option::is_none")]
    rehearsal_ms: Option<u64>,
}

#[derive(Serialize)]
struct OldGroup {
    name: String,
    /// The new group that takes its tenants. Empty if the group is left alone.
    to: String,
    /// The major version of PostgreSQL that wrote its WAL archive.
    postgres: Option<u32>,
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
        let facts =
            Facts { forecast, answering, postgres: *postgres, progress, is_dry_run: true, nodes: &[] };
        let machine = machine.filter(|one| checked.production.is_none() || one.existing_files().is_empty());
        let mut report = Report::new(&facts, &[], machine, &source.key);
        report.answering = checked.production.iter().chain(answering).cloned().collect();
        report.failed_checks = checked.problems.iter().map(|problem| problem.what.clone()).collect();
        if machine.is_none() {
            let next = "repeat the dry run with sudo, on the machine that would take over";
            report.notes.push(Note::new("not checked: this machine", next));
        }
        report.notes.extend(checked.production.iter().map(|address| {
            Note::new(
                format!(
                    "the registry still answers at {address}; this forecast assumes that the fleet is lost"
                ),
                "",
            )
        }));
        report.notes.push(Note::new(
            "not checked: whether the WAL replays, and whether it holds the same tenants as the registry",
            "use --rehearse in place of --dry-run",
        ));
        if progress.is_some() {
            let what = "not checked: what has changed in the store and the registry since the last run";
            report.notes.push(Note::new(what, "repeat the command without --dry-run"));
        }
        report
    }

    pub(super) fn actual(progress: &Progress, run: &Recovered, machine: &Machine, source: &Source) -> Report {
        Report::after(progress, run, Some(machine), &source.key)
    }

    /// The report of a rehearsal. It names no address, because the rehearsal's cluster is gone.
    pub(super) fn rehearsal(progress: &Progress, run: &Recovered) -> Report {
        Report::after(progress, run, None, "")
    }

    fn after(progress: &Progress, run: &Recovered, machine: Option<&Machine>, key: &str) -> Report {
        let report = Report::new(&Facts::after(progress, run), &run.evacuations, machine, key);
        Report { notes: run.behind.iter().cloned().chain(report.notes).collect(), ..report }
    }

    pub(super) fn rehearsed_in(self, took: Duration) -> Report {
        Report { rehearsal_ms: Some(took.as_millis() as u64), ..self }
    }

    fn new(facts: &Facts, recoveries: &[Evacuation], machine: Option<&Machine>, key: &str) -> Report {
        let forecast = facts.forecast;
        let mut tenants = Vec::new();
        for group in &forecast.groups {
            tenants.extend(group.tenants.iter().map(|tenant| facts.row(group, tenant)));
        }
        tenants.sort_by(|a, b| a.tenant.cmp(&b.tenant));
        tenants.iter_mut().for_each(|row| row.note_other_database(recoveries));
        let all = Evacuation {
            archive_listed: !facts.is_dry_run && recoveries.iter().all(|one| one.archive_listed),
            unknown_databases: recoveries.iter().flat_map(|one| one.unknown_databases.clone()).collect(),
            ..Evacuation::default()
        };
        let mut notes = facts.notes(machine, key);
        notes.extend(recoveries.iter().filter_map(unknown::warning).map(|warning| Note::new(warning, "")));
        let target = |group: &GroupForecast| {
            facts.obstacle(group).is_none().then(|| forecast.target_of(&group.name).to_string())
        };
        let old_group = |group: &GroupForecast| OldGroup {
            name: group.name.to_string(),
            to: target(group).unwrap_or_default(),
            postgres: group.postgres,
        };
        Report {
            cluster: forecast.cluster.clone(),
            region: forecast.region.to_string(),
            registry_backup_time: forecast.saved.rfc3339(),
            address: machine.map(|machine| machine.advertised().api).unwrap_or_default(),
            console: machine.map(Machine::console_url).unwrap_or_default(),
            group: forecast.groups.iter().find_map(target).unwrap_or_default(),
            old_groups: forecast.groups.iter().map(old_group).collect(),
            answering: Vec::new(),
            failed_checks: Vec::new(),
            services: forecast.services.clone(),
            tenants,
            unknown: UnknownDatabases::of(&all),
            notes,
            rehearsal_ms: None,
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
        let targets: BTreeSet<&str> =
            self.old_groups.iter().map(|group| group.to.as_str()).filter(|to| !to.is_empty()).collect();
        let mut page = pairs([
            ("cluster", self.cluster.clone()),
            ("registry as of", to_the_second(&self.registry_backup_time)),
            ("address", self.address.clone()),
            ("console", self.console.clone()),
            ("new group", Vec::from_iter(targets).join(", ")),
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
        let page = page.and(Page::sentences(notes.join("\n")).under("Notes:"));
        match self.rehearsal_ms {
            Some(took) => page.and(Page::sentences(format!(
                "This was a rehearsal. It took {}, and changed nothing. The commands above are for a real recovery.",
                rounded_duration(took)
            ))),
            None => page,
        }
    }
}

fn with_next(what: &str, next: &str) -> String {
    if next.is_empty() {
        what.to_owned()
    } else {
        format!("{what}\n  next: {}", next.replace('\n', "\n        "))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use reeve_client::v1::{EvacuatedTenant, evacuated_tenant};
    use reeve_domain::cluster::registry_restore::forecast::{Expected, Forecast, TenantForecast};
    use reeve_domain::tenant::Status;
    use reeve_domain::values::{Name, Slug};
    use reeve_domain::{Stamp, TenantId};

    use super::*;
    use crate::commands::recover::check::outdated_registry;
    use crate::commands::recover::source::Restored;
    use crate::commands::recover::targets;
    use crate::failure::Exit;
    use crate::output::ToJson;

    fn group(name: &str, region: &str, tenants: &[(u64, &str, Expected)]) -> GroupForecast {
        let tenant = |(id, slug, source): &(u64, &str, Expected)| TenantForecast {
            id: TenantId::from_random(*id),
            slug: Slug::parse(slug).unwrap(),
            source: source.clone(),
            backup: (*id == 1).then_some(Stamp(2_000)),
        };
        GroupForecast {
            name: Name::parse(name).unwrap(),
            region: Name::parse(region).unwrap(),
            primary: Name::parse(name).unwrap(),
            is_external: false,
            is_taken_over: false,
            addresses: vec![format!("{name}.example:5432")],
            agents: vec![Name::parse(name).unwrap()],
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
            store: "vn".to_owned(),
            new_group: Name::parse("vn-3").unwrap(),
            used_names: ["vn-1", "vn-2", "eu-1"].map(|name| Name::parse(name).unwrap()).into(),
            targets: Vec::new(),
            nodes: Vec::new(),
            peers: Vec::new(),
            services: Vec::new(),
            groups: vec![
                group("vn-1", "vn", &[(1, "cho-ray", archive.clone()), (2, "tu-du", Expected::Nothing)]),
                group("vn-2", "vn", &[(3, "bach-mai", archive.clone())]),
                group("eu-1", "eu", &[(4, "charite", archive)]),
            ],
            newer_archives: BTreeMap::new(),
            newer_copies: Vec::new(),
            notes: Vec::new(),
        }
    }

    fn report(answering: &[&str], progress: Option<&Progress>) -> Report {
        let forecast = forecast();
        let answering: BTreeSet<String> = answering.iter().map(|address| (*address).to_owned()).collect();
        let is_dry_run = progress.is_none();
        let facts = Facts {
            forecast: &forecast,
            answering: &answering,
            postgres: Some(15),
            progress,
            is_dry_run,
            nodes: &[],
        };
        Report::new(&facts, &[], None, "")
    }

    /// Builds a report for one group, vn-1, and returns each tenant's state and next step. `failures` has an error
    /// code and a message for each tenant, in order. If `failures` is empty, the report is for a dry run.
    fn rows(tenants: &[(u64, &str, Expected)], failures: &[(&str, &str)]) -> Vec<(State, String)> {
        let forecast = Forecast { groups: vec![group("vn-1", "vn", tenants)], ..forecast() };
        let restored = Restored { forecast, cluster_id: String::new(), node_id: 0 };
        let mut progress = Progress::new(restored, "file:///mnt/backups", String::new(), Some(15));
        for ((id, ..), (reason, error)) in tenants.iter().zip(failures) {
            let outcome = Outcome { reason: (*reason).to_owned(), ..Outcome::failed((*error).to_owned()) };
            progress.outcomes.insert(TenantId::from_random(*id).to_string(), outcome);
        }
        let facts = Facts {
            forecast: &progress.forecast,
            answering: &BTreeSet::new(),
            postgres: Some(15),
            progress: Some(&progress),
            is_dry_run: failures.is_empty(),
            nodes: &[],
        };
        let report = Report::new(&facts, &[], None, "");
        report.tenants.into_iter().map(|row| (row.outcome.state, row.next)).collect()
    }

    fn into(entries: &str) -> Forecast {
        Forecast {
            targets: entries.split(',').map(|entry| targets::parse(entry).unwrap()).collect(),
            ..forecast()
        }
    }

    #[test]
    fn a_target_needs_an_unused_name_and_an_old_group_that_is_named_once() {
        for (entries, expected) in [
            ("a, VN-2 = b", None),
            ("vn-1=a,vn-2=a", None),
            ("a,vn-2", Some(Exit::Conflict)),
            ("vn-1=a,vn-1=b", Some(Exit::Usage)),
            ("vn-9=a", Some(Exit::Usage)),
        ] {
            assert_eq!(targets::check(&into(entries)).first().map(|one| one.exit), expected, "{entries}");
        }
        assert!(["", "a=", "=a", "a=b=c"].into_iter().all(|bad| targets::parse(bad).is_err()));
    }

    #[test]
    fn the_report_names_the_target_of_each_old_group() {
        let mut forecast = into("a,vn-2=b");
        forecast.groups[1].tenants[0].source = Expected::OtherStore(Name::parse("other").unwrap());
        let facts = Facts {
            forecast: &forecast,
            answering: &BTreeSet::new(),
            postgres: None,
            progress: None,
            is_dry_run: true,
            nodes: &[],
        };
        let report = Report::new(&facts, &[], None, "");
        let pairs: Vec<(&str, &str)> =
            report.old_groups.iter().map(|group| (group.name.as_str(), group.to.as_str())).collect();
        assert_eq!(pairs, [("vn-1", "a"), ("vn-2", "b"), ("eu-1", "")]);
        assert!(report.tenants[0].next.contains("group recover vn-2 --to b "), "{}", report.tenants[0].next);
    }

    #[test]
    fn the_advice_after_a_failure_gives_complete_commands() {
        let archive = Expected::Archive(Stamp(60_000));
        let tenants = [(1, "cho-ray", archive.clone()), (2, "tu-du", archive)];
        let command = |flags: &str| format!("reeve group recover vn-1 --to vn-3 {flags} --confirm vn-1");
        let skipped = ("", "the server was not restored");
        for (first, expected, is_for_group) in [
            (("WAL_MISSING", "… --time 2026-03-01T07:30:05.999Z"), "--time 2026-03-01T07:30:05.999Z", true),
            (("WAL_MISSING", "… --time 2026-03-01T07:30:05Z; the copy"), "--time 2026-03-01T07:30:05Z", true),
            (("WAL_MISSING", "… no commit was found"), "--tenants cho-ray --from-backups", false),
            (("RESTORE_DIFFERS", ""), "--tenants cho-ray --accept-differences", false),
            (("RESTORE_DIFFERS", ""), "--tenants cho-ray --accept-row-differences", false),
            (("RECOVERY_FAILED", ""), "--tenants cho-ray --from-backups", false),
        ] {
            let rows = rows(&tenants, &[first, skipped]);
            assert!(rows[0].1.contains(&command(expected)), "{rows:?}");
            assert_eq!(rows[1].1.contains(&command(expected)), is_for_group, "{rows:?}");
            assert!(!rows[1].1.contains("--from-backups"), "tu-du has no backup: {rows:?}");
        }
    }

    #[test]
    fn the_advice_for_a_half_created_tenant_is_to_reclaim_it() {
        let tenants = [(2, "tu-du", Expected::Unfinished(Status::Provisioning))];
        let reclaim = format!("reeve tenant reclaim {} tu-du", TenantId::from_random(2));
        for failures in [&[][..], &[("WRONG_STATE", "only an active or a suspended tenant can be recovered")]]
        {
            assert_eq!(rows(&tenants, failures), [(State::NotRecovered, reclaim.clone())]);
        }
    }

    #[test]
    fn the_advice_for_a_tenant_that_is_not_in_the_archive_names_a_way_out() {
        for (source, expected) in [
            (
                Expected::Unfinished(Status::Provisioning),
                "reeve tenant delete tu-du --no-backup --confirm tu-du",
            ),
            (Expected::Nothing, "reeve restore ORIGINAL --backup ID --as tu-du"),
            (Expected::Archive(Stamp(60_000)), "reeve restore tu-du --time TIME --as NEW_SLUG"),
        ] {
            let rows = rows(&[(2, "tu-du", source)], &[("NOT_IN_ARCHIVE", "no database")]);
            assert!(rows[0].1.contains(expected), "{rows:?}");
        }
    }

    #[test]
    fn a_dry_run_predicts_no_recovery_for_a_deleted_tenant_or_after_a_wal_gap() {
        let gap = Expected::ArchiveWithGap("000000010000000000000007".to_owned());
        let rows = rows(&[(1, "cho-ray", Expected::Deleted { is_erased: true }), (2, "tu-du", gap)], &[]);
        assert_eq!((rows[0].0, rows[1].0), (State::Deleted, State::NotRecovered));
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
            "reeve tenant delete tu-du --no-backup --confirm tu-du",
            "registry after 1970-01-01T00:00:01Z are lost",
            "reeve principal revoke agent/vn-1 --confirm agent/vn-1",
        ] {
            assert!(text.contains(expected), "{expected}: {text}");
        }
        assert!(!text.contains("agent/vn-2") && !text.contains("agent/eu-1"), "{text}");
    }

    #[test]
    fn a_newer_unknown_archive_stops_the_recovery_and_marks_the_tenants_of_lost_groups() {
        let mut checked = Checked {
            forecast: forecast(),
            answering: BTreeSet::new(),
            postgres: Some(15),
            problems: Vec::new(),
            production: None,
        };
        assert!(outdated_registry(&checked, || None).is_none());

        checked.forecast.newer_archives.insert("vn-4.1.0".to_owned(), Stamp(90_000));
        for (newest, names_it) in [(Some(Stamp(80_000)), true), (Some(Stamp(1_000)), false), (None, false)] {
            let Failure { what, fix, .. } = outdated_registry(&checked, || newest).unwrap();
            assert!(what.contains("vn-4.1.0 (until 1970-01-01T00:01:30Z)"), "{what}");
            assert!(fix.contains("--accept-older-rows"), "{fix}");
            assert_eq!(fix.contains("from 1970-01-01T00:01:20Z"), names_it, "{fix}");
        }
        let facts = Facts {
            forecast: &checked.forecast,
            answering: &checked.answering,
            postgres: Some(15),
            progress: None,
            is_dry_run: true,
            nodes: &[],
        };
        for row in Report::new(&facts, &[], None, "").tenants {
            let is_marked = row.outcome.warnings.iter().any(|warning| warning.contains("vn-4.1.0"));
            assert_eq!(is_marked, row.from_group != "eu-1", "{}", row.tenant);
        }

        // The recovery leaves the last group alone, because that group is in another region.
        checked.forecast.groups.retain(|group| group.name.as_str() == "eu-1");
        assert!(outdated_registry(&checked, || None).is_none());
    }

    #[test]
    fn a_real_run_reports_the_restored_time_and_not_the_forecast() {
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
        assert_eq!(
            rows[3]["next"].as_str().unwrap().lines().next(),
            Some("reeve tenant delete tu-du --no-backup --confirm tu-du")
        );
    }
}
