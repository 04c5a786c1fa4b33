//! Tests of reading, planning and running that need no registry, and the helpers for each kind's tests.

use std::cell::RefCell;
use std::fs;
use std::os::unix::fs::symlink;
use std::rc::Rc;

use reeve_client::v1::ErrorReason;
use serde_json::Value;

use super::diff::Difference;
use super::files::{self, Source};
use super::kind::{Change, Findings};
use super::plan::Plan;
use super::report::Report;
use super::section::Section;
use super::{export, kinds, run};
use crate::failure::{Exit, Failure};
use crate::output::{Show, yaml};
use crate::session::{GlobalArgs, NodesArgs, Session};

fn source(text: &str) -> Source {
    Source { name: "f".to_owned(), folder: env!("CARGO_MANIFEST_DIR").into(), text: text.to_owned() }
}

/// The sections of a fleet to which this file was applied.
fn fleet(file: &str) -> Vec<Box<dyn Section>> {
    let mut sections = kinds::all();
    files::read(&[source(&format!("{file}\nversion: 1"))], &mut sections).refuse("the fleet").unwrap();
    for section in &mut sections {
        section.assume_applied();
    }
    sections
}

fn plan_for(mut sections: Vec<Box<dyn Section>>, sources: &[Source]) -> Result<Plan, String> {
    files::read(sources, &mut sections).refuse("f").map_err(|failure| failure.what)?;
    let mut plan = Plan::of(&sections);
    std::mem::take(&mut plan.problems).refuse("f").map_err(|failure| failure.what)?;
    Ok(plan)
}

/// The plan of `file` for a fleet to which `applied` was applied, or its problems. Neither text has a `version`.
pub(super) fn planned(applied: &str, file: &str) -> Result<Plan, String> {
    plan_for(fleet(applied), &[source(&format!("{file}\nversion: 1"))])
}

/// What a dry run prints before the registry's checks, or the problems.
pub(super) fn shown(applied: &str, file: &str) -> String {
    planned(applied, file).map_or_else(|problems| problems, |plan| Report::of(&plan, true).table())
}

/// Checks that the export of a fleet, as YAML and as JSON, has no drift from that fleet.
pub(super) fn assert_export_matches(applied: &str) {
    let document = export::document(&fleet(applied));
    for text in [yaml(&document).unwrap(), format!("{document:#}")] {
        let mut plan = plan_for(fleet(applied), &[source(&text)]).unwrap();
        plan.steps.retain(|step| !step.differences.is_empty());
        let report = Report::of(&plan, true);
        assert!(!report.drift && plan.kept.is_empty(), "{text}\n{}", report.table());
    }
}

const FLEET: &str = "regions: [{name: vn}]\npolicies: [{name: old, text: a}]";

#[test]
fn a_plan_names_each_change_and_each_unlisted_object() {
    for (file, expected, drift) in [
        (FLEET, "0 to create, 0 to update, 0 to remove, 2 unchanged; nothing was changed", false),
        ("regions: [{name: VN}]", "not in the files and kept, in policies: old", false),
        ("regions: []", "not in the files and kept, in regions: vn", false),
        ("regions:\n- name: vn\n- name: no", "create region no (f:3)\n  + name: \"no\"", true),
        ("regions: [{name: 010, display_name: 1.10}]", "+ name: \"010\"\n  + display_name: \"1.10\"", true),
        ("x-a: &a {text: b}\npolicies: [{<<: *a, name: old}]", "~ text: \"a\" -> \"b\"", true),
        ("policies:", "remove policy old", true),
    ] {
        let report = Report::of(&planned(FLEET, file).unwrap(), true);
        assert!(report.table().contains(expected), "{file}\n{}", report.table());
        assert_eq!(report.drift, drift, "{file}");
    }
}

#[test]
fn a_renamed_object_is_removed_last_and_needs_acceptance() {
    let plan = planned(FLEET, "policies: [{name: renamed, text: a}]").unwrap();
    let order: Vec<&str> = plan.steps.iter().map(|step| step.name.as_str()).collect();
    assert_eq!(order, ["renamed", "old"]);
    assert_eq!(plan.consequences[0].kind.flag(), "prune");
}

#[test]
fn a_problem_names_its_file_and_line() {
    for (file, expected) in [
        ("regions: []\nregoins: []", "f:2: unknown section `regoins`"),
        ("regions:\n- name: eu\n  dispaly_name: Europe", "f:3: unknown field `dispaly_name`"),
        ("regions:\n- name: eu\n- name: EU", "f:3: region eu is also at f:2"),
        ("regions:\n- name: a b", "f:2: name: \"a b\""),
        ("regions:\n- {name: vn, display_name: Vietnam}", "f:2: region vn: display_name is"),
        ("policies:\n- {name: a, text: {file: none.cedar}}", "f:2: text: "),
        ("regions:\n- {name: a, name: b}", "f:2: duplicate mapping key `name` is not allowed here"),
        ("version: 2\n---", "f:1: this program reads only version 1, not 2"),
        ("regions: []\n---", "f:1: `version: 1` is missing"),
    ] {
        let problems = shown(FLEET, file);
        assert!(problems.contains(expected), "{file}\n{problems}");
    }
    assert!(plan_for(fleet(FLEET), &[source("")]).is_err(), "an empty file");
}

#[test]
fn an_export_matches_its_fleet() {
    let long = "forbid (principal, action, resource);  ".repeat(9);
    assert_export_matches(&format!(
        "regions: [{{name: no, display_name: 'null'}}, {{name: '010'}}]\n\
         policies: [{{name: a, text: \"  // a: #b\\n\\n{long}\"}}, {{name: b, text: '{long}'}}]"
    ));
}

#[test]
fn a_mounted_config_map_is_read_once() {
    let root = tempfile::tempdir().unwrap();
    let (folder, data) = (root.path(), root.path().join("..2026_01_01"));
    fs::create_dir_all(data.join("rules")).unwrap();
    fs::write(data.join("a.yaml"), "\u{feff}version: 1\r\nregions: [{name: eu}]\r\n").unwrap();
    fs::write(
        data.join("b.json"),
        r#"{"version": 1, "policies": [{"name": "p", "text": {"file": "rules/p.json"}}]}"#,
    )
    .unwrap();
    fs::write(data.join("rules/p.json"), "forbid\n").unwrap();
    symlink(&data, folder.join("..data")).unwrap();
    for name in ["a.yaml", "b.json", "rules"] {
        symlink(format!("..data/{name}"), folder.join(name)).unwrap();
    }
    let sources = files::load(&[folder.to_owned(), folder.join("a.yaml")]).unwrap();
    let text = Report::of(&plan_for(fleet(""), &sources).unwrap(), true).table();
    assert!(text.contains("+ text: \"forbid\"") && text.contains("2 to create"), "{text}");
    assert!(files::load(&[tempfile::tempdir().unwrap().path().to_owned()]).is_err(), "an empty folder");
}

#[test]
fn a_reference_is_deferred_or_refused_if_its_object_does_not_exist() {
    for (region, is_deferred, problems) in [("vn", false, 0), ("eu", true, 0), ("us", true, 1)] {
        let mut plan = planned(FLEET, "regions: [{name: eu}]\npolicies: [{name: old, text: b}]").unwrap();
        let mut step = plan.steps.pop().unwrap();
        plan.needs(&mut step, "regions", region);
        assert_eq!((step.is_deferred, plan.problems.count()), (is_deferred, problems), "{region}");
    }
}

type Log = Rc<RefCell<Vec<String>>>;

/// A change whose name says how it ends.
struct Scripted(String, Log);

impl Change for Scripted {
    async fn send(&self, _: &Session, _: bool) -> Result<Findings, Failure> {
        self.1.borrow_mut().push(self.0.clone());
        let secret = Difference { field: "key".to_owned(), from: Value::Null, to: Value::from("new") };
        match self.0.as_str() {
            "bad" => Err(Failure::new(Exit::Conflict, "refused", "")),
            "denied" => Err(Failure {
                reason: Some(ErrorReason::PermissionDenied),
                ..Failure::new(Exit::Auth, "denied", "")
            }),
            "taken" => Err(Failure {
                reason: Some(ErrorReason::AlreadyExists),
                ..Failure::new(Exit::Conflict, "it exists already", "").fix("choose another name")
            }),
            "forbidden" => Ok(Findings {
                differences: vec![secret],
                refusal: Some(Failure {
                    reason: Some(ErrorReason::PermissionDenied),
                    ..Failure::new(Exit::Auth, "forbidden", "")
                }),
                ..Findings::default()
            }),
            "differs" => Ok(Findings { differences: vec![secret], ..Findings::default() }),
            _ => Ok(Findings::default()),
        }
    }
}

fn scripted(file: &str) -> (Session, Plan, Log) {
    let (mut plan, log) = (planned("", file).unwrap(), Log::default());
    for step in &mut plan.steps {
        step.change = Box::new(Scripted(step.name.clone(), log.clone()));
    }
    (Session::new(GlobalArgs { quiet: true, ..GlobalArgs::default() }, NodesArgs::default()), plan, log)
}

#[tokio::test]
async fn a_check_collects_refusals_and_drops_the_steps_that_change_nothing() {
    let file = "regions: [{name: bad}, {name: denied}, {name: differs}, {name: same}]";
    let (session, mut plan, _) = scripted(file);
    for step in &mut plan.steps[2..] {
        step.differences.clear();
    }
    run::check(&session, &mut plan, true).await.unwrap();
    let left: Vec<_> = plan.steps.iter().map(|step| (step.name.as_str(), step.not_checked.len())).collect();
    assert_eq!(left, [("bad", 0), ("denied", 1), ("differs", 0)]);
    assert!(plan.problems.refuse("f").unwrap_err().what.ends_with("f:1: region bad: refused"));
    let (session, mut plan, _) = scripted(file);
    assert_eq!(run::check(&session, &mut plan, false).await.unwrap_err().exit, Exit::Auth);
}

#[tokio::test]
async fn what_the_caller_may_not_compare_is_never_unchanged() {
    for (name, has_secrets, dry_run, expected, summary) in [
        ("same", true, true, Exit::Ok, "1 unchanged;"),
        ("denied", true, true, Exit::NeedsPerson, "0 unchanged, 1 not compared"),
        ("denied", true, false, Exit::Ok, "0 unchanged, 1 not compared"),
        ("denied", false, true, Exit::NeedsPerson, "0 unchanged, 1 not compared"),
        ("denied", false, false, Exit::Auth, ""),
        ("forbidden", true, true, Exit::Found, "0 unchanged;"),
        ("forbidden", true, false, Exit::Auth, ""),
    ] {
        let (session, mut plan, _) = scripted(&format!("regions: [{{name: {name}}}]"));
        plan.steps[0].differences.clear();
        plan.steps[0].has_secrets = has_secrets;
        let checked = run::check(&session, &mut plan, dry_run).await;
        let report = Report::of(&plan, dry_run);
        let ended = checked.and_then(|()| if dry_run { report.verdict("f") } else { Ok(()) });
        assert_eq!(
            ended.map_or_else(|failure| failure.exit, |()| Exit::Ok),
            expected,
            "{name} {has_secrets} {dry_run}"
        );
        assert!(report.table().contains(summary), "{name}\n{}", report.table());
    }
}

#[test]
fn a_section_that_was_not_read_counts_only_if_a_file_has_it() {
    let verdict =
        |text: &str| Report::of(&plan_for(kinds::all(), &[source(text)]).unwrap(), true).verdict("f");
    assert_eq!(verdict("version: 1\npolicies: []").unwrap_err().exit, Exit::NeedsPerson);
    assert_eq!(verdict("version: 1\nx-note: a"), Ok(()));
}

#[tokio::test]
async fn the_loser_of_two_runs_is_asked_to_run_again() {
    let (session, mut plan, _) = scripted("regions: [{name: taken}]");
    let mut report = Report::of(&plan, false);
    let executed = run::execute(&session, &plan.steps, &mut report).await.unwrap_err();
    for failure in [executed, run::check(&session, &mut plan, false).await.unwrap_err()] {
        assert!(failure.why.contains("the fleet changed since the plan"), "{failure}");
        assert!(failure.fix.starts_with("run the same command again"), "{failure}");
    }
}

#[tokio::test]
async fn a_failure_lets_its_stage_finish_and_stops_the_later_stages() {
    let (session, plan, log) =
        scripted("regions: [{name: bad}, {name: good}]\npolicies: [{name: later, text: a}]");
    let mut report = Report::of(&plan, false);
    let failure = run::execute(&session, &plan.steps, &mut report).await.unwrap_err();
    assert_eq!((failure.exit, failure.why.as_str()), (Exit::Conflict, "f:1: region bad: refused"));
    assert!(failure.fix.starts_with("correct the files"), "{failure}");
    assert_eq!(*log.borrow(), ["bad", "good"]);
    assert!(report.table().ends_with("1 created, 0 updated, 0 removed, 0 unchanged, 1 failed, 1 pending"));
}
