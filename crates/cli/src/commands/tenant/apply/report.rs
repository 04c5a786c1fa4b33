//! The result of `reeve tenant apply`: the outcome for each tenant, or the planned action in a dry run.

use serde::Serialize;

use super::plan::{Action, Step};
use crate::output::{Page, Show, col, lines, table, wrap};
use crate::session::ReviewView;

#[derive(Default, Serialize)]
pub(super) struct Report {
    dry_run: bool,
    created: usize,
    updated: usize,
    unchanged: usize,
    pub failed: usize,
    /// The number of tenants that were not finished when the run was interrupted.
    pending: usize,
    tenants: Vec<Line>,
    #[serde(skip_serializing_if = "Option::is_none")]
    review: Option<ReviewView>,
}

#[derive(Serialize)]
struct Line {
    slug: String,
    /// create, finish, update or none.
    action: &'static str,
    /// planned, pending, created, updated, unchanged or failed.
    result: &'static str,
    changes: Vec<String>,
    error: String,
}

pub(super) enum Outcome {
    Done,
    Failed(String),
}

impl Report {
    /// The report before any step has run.
    pub fn started(steps: &[Step]) -> Report {
        let line = |step: &Step| {
            let (action, result) = match step.action {
                Action::Create(_) => ("create", "pending"),
                Action::Finish(_) => ("finish", "pending"),
                Action::Update(_) => ("update", "pending"),
                Action::Unchanged => ("none", "unchanged"),
            };
            Line {
                slug: step.entry.slug.clone(),
                action,
                result,
                changes: step.details.clone(),
                error: String::new(),
            }
        };
        let tenants: Vec<Line> = steps.iter().map(line).collect();
        let pending = tenants.iter().filter(|line| line.result == "pending").count();
        Report { pending, unchanged: tenants.len() - pending, tenants, ..Report::default() }
    }

    /// The report of a dry run, which counts the planned actions.
    pub fn planned(steps: &[Step], review: Option<ReviewView>) -> Report {
        let mut report = Report { dry_run: true, review, ..Report::started(steps) };
        for at in 0..steps.len() {
            if report.tenants[at].result == "pending" {
                report.record(at, Outcome::Done);
                report.tenants[at].result = "planned";
            }
        }
        report
    }

    /// Records how a pending step ended, and returns its `result` value.
    pub fn record(&mut self, at: usize, outcome: Outcome) -> &'static str {
        let line = &mut self.tenants[at];
        let (count, result) = match outcome {
            Outcome::Done if line.action == "update" => (&mut self.updated, "updated"),
            Outcome::Done => (&mut self.created, "created"),
            Outcome::Failed(error) => {
                line.error = error;
                (&mut self.failed, "failed")
            }
        };
        *count += 1;
        self.pending -= 1;
        line.result = result;
        result
    }

    fn summary(&self) -> String {
        let (created, updated, unchanged) = (self.created, self.updated, self.unchanged);
        if self.dry_run {
            return format!(
                "{created} to create, {updated} to update, {unchanged} unchanged; nothing was changed"
            );
        }
        let mut summary = format!("{created} created, {updated} updated, {unchanged} unchanged");
        for (count, label) in [(self.failed, "failed"), (self.pending, "pending")] {
            if count > 0 {
                summary.push_str(&format!(", {count} {label}"));
            }
        }
        summary
    }
}

impl Show for Report {
    fn lines(&self) -> Vec<String> {
        lines(&self.tenants)
    }

    fn page(&self) -> Page {
        if self.unchanged == self.tenants.len() {
            return Page::from(self.summary());
        }
        let row = |line: &Line| {
            let label = if self.dry_run { line.action } else { line.result };
            let details = match line.error.as_str() {
                "" => line.changes.join(", "),
                error => error.to_owned(),
            };
            vec![line.slug.clone(), label.to_owned(), details]
        };
        let rows = self.tenants.iter().filter(|line| line.result != "unchanged");
        let heading = if self.dry_run { "ACTION" } else { "RESULT" };
        let page = table([col("TENANT"), col(heading), wrap("DETAILS")], rows.map(row)).and(self.summary());
        match &self.review {
            Some(review) => page.and(Page::sentences(review.text())),
            None => page,
        }
    }
}
