//! `reeve isolation test`: runs the isolation checks as test cases, with a JUnit report for CI.

use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args as ClapArgs;
use reeve_domain::machine::frozen_text::{ESCAPES_NOT_CHECKED, NOT_CHECKED};
use serde::Serialize;

use super::views::{Report, Scan};
use super::{ReportArgs, everybody, findings, scan_one, was_checked};
use crate::args::scheduling::SchedulingArgs;
use crate::failure::{Exit, Failure};
use crate::output::junit::{self, Case, Suite, Verdict};
use crate::output::{Page, Show, col, table, wrap};
use crate::session::Session;

#[derive(Debug, ClapArgs)]
pub struct Args {
    /// Tenant ids or slugs
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    tenants: Vec<String>,
    /// Every active and suspended tenant that you may see
    #[arg(long)]
    all: bool,
    /// Also write the cases as JUnit XML
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
}

pub async fn run(args: Args, session: &Session) -> Result<(), Failure> {
    let failed = |path: &Path| {
        let what = format!("{} was not written", path.display());
        move |error: std::io::Error| Failure::error(what, error.to_string())
    };
    if let Some(path) = &args.junit {
        forget(path).map_err(failed(path))?;
    }
    let tenants = match args.all {
        true => everybody(session).await?,
        false => args.tenants,
    };
    let mut scanned = Vec::new();
    for tenant in tenants {
        scanned.push(scanned_case(tenant, session).await?);
    }
    // Fetch the findings after the scans, to include any that the scans opened.
    let report = findings(&ReportArgs::default(), session).await?;
    let suites = [
        Suite { name: "instances", cases: instances(&report) },
        Suite { name: "findings", cases: open_findings(&report) },
        Suite { name: "tenants", cases: scanned },
    ];
    if let Some(path) = &args.junit {
        let document = junit::document("reeve isolation", &suites).map_err(failed(path))?;
        std::fs::write(path, document).map_err(failed(path))?;
    }
    session.print(&Cases::of(&suites))?;
    verdict(&suites)
}

/// Overwrites an earlier report with a failing one, so that an interrupted run cannot leave a passing report behind.
fn forget(path: &Path) -> std::io::Result<()> {
    // Skip a pipe or a terminal. It holds no earlier report, and would receive both the failing report and the real
    // one.
    if path.exists() && !path.is_file() {
        return Ok(());
    }
    let is_report =
        |content: &[u8]| String::from_utf8_lossy(content).contains(r#"<testsuites name="reeve isolation""#);
    crate::files::ensure_replaceable(path, "a report of `reeve isolation test`", is_report)?;
    let run = Case {
        name: "the run completed".to_owned(),
        seconds: 0.0,
        verdict: Verdict::Unproved("it was interrupted, or failed before its first case".to_owned()),
        seen: Vec::new(),
    };
    let begun = [Suite { name: "run", cases: vec![run] }];
    std::fs::write(path, junit::document("reeve isolation", &begun)?)
}

fn verdict(suites: &[Suite]) -> Result<(), Failure> {
    let all: usize = suites.iter().map(|suite| suite.cases.len()).sum();
    let bad: usize = suites.iter().map(Suite::bad).sum();
    let empty: Vec<&str> = suites.iter().filter(|s| s.cases.is_empty()).map(|s| s.name).collect();
    if bad > 0 {
        let what = format!("{bad} of {all} cases did not pass");
        let fix = "docs/isolation.md explains each rule and how to fix it";
        return Err(Failure::new(Exit::Found, what, "the details are listed above").fix(fix));
    }
    if !empty.is_empty() {
        let what = format!("nothing was checked: {}", empty.join(", "));
        return Err(Failure::new(Exit::Found, what, "isolation is unverified until the check has run"));
    }
    Ok(())
}

fn instances(report: &Report) -> Vec<Case> {
    let case = |one: &super::views::InstanceCheck| Case {
        name: format!("{} was checked recently", one.agent),
        seconds: 0.0,
        verdict: match was_checked(one) {
            true => Verdict::Passed,
            false => Verdict::Unproved("no isolation check has completed in the last 3 min".to_owned()),
        },
        seen: (one.not_checked.iter()).map(|rule| format!("{NOT_CHECKED}{rule}")).collect(),
    };
    report.audited.iter().map(case).collect()
}

/// One failed case per open finding, or one passed case if none is open.
fn open_findings(report: &Report) -> Vec<Case> {
    let open = report.findings.iter().filter(|finding| finding.close_time.is_empty());
    let mut cases: Vec<Case> = open
        .map(|finding| Case {
            name: format!("{} {}", finding.id, finding.rule),
            seconds: 0.0,
            verdict: Verdict::Failed(format!("{}: {}", finding.agent, finding.subject)),
            seen: Vec::new(),
        })
        .collect();
    if cases.is_empty() {
        cases.push(Case {
            name: "none is open".to_owned(),
            seconds: 0.0,
            verdict: Verdict::Passed,
            seen: Vec::new(),
        });
    }
    cases
}

/// Scans one tenant. If the scan cannot run, the case gets the verdict `Unproved`. Only Ctrl-C stops the suite.
async fn scanned_case(tenant: String, session: &Session) -> Result<Case, Failure> {
    let began = Instant::now();
    let scanned = scan_one(&tenant, SchedulingArgs::queued(), reeve_client::request_id(), session).await;
    let (verdict, seen) = match scanned {
        Ok(scan) => verdict_of(scan),
        Err(failure) if failure.exit == Exit::Interrupted => return Err(failure),
        Err(failure) => (Verdict::Unproved(failure.to_string()), Vec::new()),
    };
    Ok(Case { name: tenant, seconds: began.elapsed().as_secs_f64(), verdict, seen })
}

/// Converts a scan to the verdict of its case. The case passes if the scan succeeded, and fails if the scan reported a
/// leak or a finding. The case is unproved if the scan failed for another reason. It is also unproved if the scan did
/// not check whether the tenant can escape from its database.
fn verdict_of(scan: Scan) -> (Verdict, Vec<String>) {
    let why = format!("{} {}", scan.reason, scan.detail).trim().to_owned();
    let skipped = scan.proof.iter().find(|line| line.contains(ESCAPES_NOT_CHECKED));
    let verdict = match (scan.stands, scan.reason.as_str()) {
        (true, _) => skipped.cloned().map_or(Verdict::Passed, Verdict::Unproved),
        (false, "LEAK" | "FINDING") => Verdict::Failed(why),
        (false, _) => Verdict::Unproved(why),
    };
    (verdict, scan.proof)
}

/// The test cases, for printing.
#[derive(Debug, Serialize)]
struct Cases {
    cases: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    suite: &'static str,
    name: String,
    verdict: &'static str,
    why: String,
    seen: Vec<String>,
}

impl Cases {
    fn of(suites: &[Suite]) -> Cases {
        let rows = suites.iter().flat_map(|suite| {
            suite.cases.iter().map(|case| {
                let (verdict, why) = match &case.verdict {
                    Verdict::Passed => {
                        let skipped = case.seen.iter().filter(|line| line.starts_with(NOT_CHECKED));
                        ("passed", skipped.cloned().collect::<Vec<_>>().join("; "))
                    }
                    Verdict::Failed(why) => ("failed", why.clone()),
                    Verdict::Unproved(why) => ("unproved", why.clone()),
                };
                Row { suite: suite.name, name: case.name.clone(), verdict, why, seen: case.seen.clone() }
            })
        });
        Cases { cases: rows.collect() }
    }
}

impl Show for Cases {
    fn page(&self) -> Page {
        let row = |one: &Row| {
            vec![one.suite.to_owned(), one.name.clone(), one.verdict.to_uppercase(), one.why.clone()]
        };
        table([col("SUITE"), col("CASE"), col("VERDICT"), wrap("WHY")], self.cases.iter().map(row))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suite(name: &'static str, verdicts: Vec<Verdict>) -> Suite {
        let case = |verdict| Case { name: "x".into(), seconds: 0.0, verdict, seen: Vec::new() };
        Suite { name, cases: verdicts.into_iter().map(case).collect() }
    }

    #[test]
    fn an_unsealed_tenant_does_not_pass() {
        use reeve_client::v1;
        use reeve_domain::machine::frozen_text::NOT_SEALED;

        for (line, expected) in
            [("checked", Verdict::Passed), (NOT_SEALED, Verdict::Failed(format!("FINDING {NOT_SEALED}")))]
        {
            let mut operation = v1::Operation { steps: vec![Default::default()], ..Default::default() };
            operation.set_state(v1::operation::State::Done);
            operation.steps[0].proof.push(line.to_owned());
            assert_eq!(verdict_of(operation.into()).0, expected);
        }
    }

    #[test]
    fn an_unproved_case_or_an_empty_suite_does_not_pass() {
        let passed = || suite("tenants", vec![Verdict::Passed]);
        assert!(verdict(&[passed()]).is_ok());
        for bad in [
            suite("tenants", vec![Verdict::Passed, Verdict::Failed("P1".into())]),
            suite("tenants", vec![Verdict::Unproved("dark".into())]),
            suite("tenants", vec![]),
        ] {
            let failure = verdict(&[passed(), bad]).unwrap_err();
            assert_eq!(failure.exit, Exit::Found);
        }
        let report = Report::default();
        assert!(instances(&report).is_empty());
        assert_eq!(open_findings(&report)[0].verdict, Verdict::Passed);
    }
}
