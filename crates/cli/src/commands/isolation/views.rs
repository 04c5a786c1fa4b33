//! Output for isolation findings, scans, and the time of each instance's last isolation check.

use reeve_client::v1;
use reeve_domain::machine::frozen_text::{NOT_CHECKED, NOT_SEALED};
use reeve_domain::tenant::isolation::Rule;
use serde::Serialize;

use crate::output::{
    Freshness, Page, Show, ago_ms, col, cut, lines, plain, table, time, to_the_second, took, wide, wrap,
};

#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    pub id: String,
    pub rule: String,
    pub severity: String,
    pub agent: String,
    pub group: String,
    pub tenant_id: String,
    pub tenant_slug: String,
    pub subject: String,
    pub detail: String,
    pub open_time: String,
    pub close_time: String,
    pub times: u32,
}

#[derive(Clone, Debug, Serialize)]
pub struct InstanceCheck {
    pub agent: String,
    pub group: String,
    /// The time since the last completed check. `None` if no check has completed.
    pub last_round_ms: Option<u64>,
    pub open_findings: u32,
    /// The rules that cannot be checked on an external server, each with the reason.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_checked: Vec<String>,
}

impl From<v1::Finding> for Finding {
    fn from(finding: v1::Finding) -> Finding {
        Finding {
            severity: plain(finding.severity().as_str_name(), "SEVERITY_"),
            open_time: time(finding.open_time),
            close_time: time(finding.close_time),
            id: finding.id,
            rule: finding.rule,
            agent: finding.agent,
            group: finding.group,
            tenant_id: finding.tenant_id,
            tenant_slug: finding.tenant_slug,
            subject: finding.subject,
            detail: finding.detail,
            times: finding.times,
        }
    }
}

impl From<v1::Audited> for InstanceCheck {
    fn from(audited: v1::Audited) -> InstanceCheck {
        InstanceCheck {
            agent: audited.agent,
            group: audited.group,
            last_round_ms: audited.last_round.map(ago_ms),
            open_findings: audited.open_findings,
            not_checked: audited.not_checked,
        }
    }
}

/// The fleet's isolation findings.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub findings: Vec<Finding>,
    pub audited: Vec<InstanceCheck>,
    pub freshness: Option<Freshness>,
}

impl Report {
    pub fn open(&self) -> usize {
        self.findings.iter().filter(|finding| finding.close_time.is_empty()).count()
    }

    fn findings_page(&self) -> Page {
        let row = |finding: &Finding| {
            let whose = match finding.tenant_slug.is_empty() {
                true => &finding.tenant_id,
                false => &finding.tenant_slug,
            };
            let state = match finding.close_time.is_empty() {
                true => finding.severity.clone(),
                false => "closed".to_owned(),
            };
            vec![
                finding.id.clone(),
                finding.rule.clone(),
                state,
                whose.clone(),
                finding.agent.clone(),
                to_the_second(&finding.open_time),
                finding.subject.clone(),
                finding.group.clone(),
                finding.close_time.clone(),
                finding.times.to_string(),
                finding.detail.clone(),
            ]
        };
        let head = [
            col("FINDING"),
            col("RULE"),
            col("STATE"),
            col("TENANT"),
            col("AGENT"),
            cut("SINCE"),
            cut("WHAT"),
            wide("GROUP"),
            wide("CLOSED"),
            wide("TIMES"),
            wide("DETAIL"),
        ];
        table(head, self.findings.iter().map(row))
    }

    fn audited_page(&self) -> Page {
        let row = |one: &InstanceCheck| {
            let ago = match one.last_round_ms {
                Some(ms) => format!("{:.0} s ago", ms as f64 / 1000.0),
                None => "unknown".to_owned(),
            };
            vec![one.agent.clone(), one.group.clone(), ago, one.open_findings.to_string()]
        };
        let page = table(["AGENT", "GROUP", "CHECKED", "OPEN"], self.audited.iter().map(row));
        let notes = self.notes();
        match notes.is_empty() {
            true => page,
            false => page.and(Page::sentences(notes.join("\n"))),
        }
    }

    /// Notes about external servers. They explain how to fix each open finding, and list the rules that are not
    /// checked.
    fn notes(&self) -> Vec<String> {
        let of_servers = self.findings.iter().filter(|finding| {
            finding.close_time.is_empty()
                && !finding.detail.is_empty()
                && Rule::parse(&finding.rule)
                    .is_some_and(|rule| rule.is_of_external_servers() || rule.is_expected())
        });
        let remedies = of_servers.map(|one| format!("To fix {} in {}: {}", one.rule, one.group, one.detail));
        // All of a group's unsealed tenants have the same remedy.
        let mut shown = std::collections::BTreeSet::new();
        let remedies = remedies.filter(|remedy| shown.insert(remedy.clone()));
        let skipped = self.audited.iter().flat_map(|one| {
            let line = move |rule| format!("Not checked in {}: {rule}", one.group);
            one.not_checked.iter().map(line)
        });
        remedies.chain(skipped).collect()
    }
}

impl Show for Report {
    fn lines(&self) -> Vec<String> {
        lines(&self.findings)
    }

    fn names(&self) -> Vec<String> {
        self.findings.iter().map(|finding| finding.id.clone()).collect()
    }

    fn page(&self) -> Page {
        match self.findings.is_empty() {
            true => self.audited_page(),
            false => self.findings_page().and(self.audited_page()),
        }
    }
}

/// The result of one tenant's isolation scan.
#[derive(Clone, Debug, Serialize)]
pub struct Scan {
    pub tenant_id: String,
    pub tenant_slug: String,
    pub operation: String,
    pub stands: bool,
    pub reason: String,
    pub detail: String,
    /// Each check that ran, with its result.
    pub proof: Vec<String>,
    #[serde(skip)]
    took: String,
}

impl From<v1::Operation> for Scan {
    fn from(operation: v1::Operation) -> Scan {
        let scan = Scan {
            stands: operation.state() == v1::operation::State::Done,
            took: took(operation.create_time, operation.end_time),
            proof: operation.steps.iter().flat_map(|step| step.proof.clone()).collect(),
            tenant_id: operation.tenant_id,
            tenant_slug: operation.tenant_slug,
            operation: operation.id,
            reason: operation.reason,
            detail: operation.detail,
        };
        // The operation succeeds for an unsealed tenant, because F16 blocks nothing. The tenant is not isolated yet.
        match scan.stands && scan.proof.iter().any(|line| line == NOT_SEALED) {
            true => {
                Scan { stands: false, reason: "FINDING".to_owned(), detail: NOT_SEALED.to_owned(), ..scan }
            }
            false => scan,
        }
    }
}

impl Scan {
    /// Counts the checks that passed, and names the checks that were skipped.
    fn summary(&self) -> String {
        let skipped = self.proof.iter().filter_map(|line| line.strip_prefix(NOT_CHECKED));
        let skipped: Vec<&str> = skipped.filter_map(|what| what.split(": ").next()).collect();
        let passed = self.proof.len() - skipped.len();
        match skipped.is_empty() {
            true => format!("{passed} checks"),
            false => format!("{passed} checks; not checked: {}", skipped.join(", ")),
        }
    }
}

#[derive(Debug, Serialize)]
pub struct Scans {
    pub scans: Vec<Scan>,
}

impl Scans {
    pub fn broken(&self) -> usize {
        self.scans.iter().filter(|scan| !scan.stands).count()
    }
}

impl Show for Scans {
    fn lines(&self) -> Vec<String> {
        lines(&self.scans)
    }

    fn page(&self) -> Page {
        let row = |scan: &Scan| {
            let walls = if scan.stands { "ok" } else { "FAILED" };
            let what = match scan.stands {
                true => scan.summary(),
                false => scan.detail.clone(),
            };
            vec![
                scan.tenant_slug.clone(),
                walls.to_owned(),
                scan.took.clone(),
                scan.operation.clone(),
                what,
                scan.reason.clone(),
            ]
        };
        table(
            [col("TENANT"), col("ISOLATION"), col("TOOK"), col("OPERATION"), wrap("WHAT"), wide("REASON")],
            self.scans.iter().map(row),
        )
    }
}
