//! The output of `reeve apply`: the plan, and how each of its steps ended.

use std::collections::BTreeSet;

use reeve_domain::consequence::some_names;
use serde::Serialize;

use super::diff::Difference;
use super::plan::{Action, Kept, Plan, Step};
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show, printable};
use crate::session::ReviewView;

#[derive(Serialize)]
pub(super) struct Report {
    dry_run: bool,
    /// Whether the fleet differed from the files when the run began.
    pub drift: bool,
    changes: Vec<Line>,
    unchanged: usize,
    /// The listed objects and sections that may differ.
    not_compared: Vec<String>,
    unlisted: Vec<Kept>,
    not_checked: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub review: Option<ReviewView>,
}

#[derive(Serialize)]
struct Line {
    kind: &'static str,
    name: String,
    action: Action,
    /// FILE:LINE. Empty for a removal.
    position: String,
    differences: Vec<Difference>,
    not_checked: Vec<String>,
    result: Outcome,
    error: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    Planned,
    /// The run ended before the step did.
    Pending,
    Done,
    Failed,
}

impl Report {
    pub fn of(plan: &Plan, dry_run: bool) -> Report {
        let line = |step: &Step| Line {
            kind: step.noun,
            name: step.name.clone(),
            action: step.action,
            position: step.position.as_ref().map(ToString::to_string).unwrap_or_default(),
            differences: step.differences.clone(),
            not_checked: step.not_checked.clone(),
            result: if dry_run { Outcome::Planned } else { Outcome::Pending },
            error: String::new(),
        };
        let listed = plan.steps.iter().filter(|step| step.action != Action::Remove);
        let changed: BTreeSet<String> = listed.map(Step::subject).collect();
        let uncompared: BTreeSet<&String> =
            plan.uncompared.iter().filter(|one| !changed.contains(*one)).collect();
        let unread = plan.unread.iter().map(|key| format!("the section {key}"));
        Report {
            dry_run,
            drift: !plan.steps.is_empty() || plan.kept.iter().any(|kept| kept.drift),
            changes: plan.steps.iter().map(line).collect(),
            unchanged: plan.listed.saturating_sub(changed.len() + uncompared.len()),
            not_compared: uncompared.into_iter().cloned().chain(unread).collect(),
            unlisted: plan.kept.clone(),
            not_checked: plan.not_checked.clone(),
            review: None,
        }
    }

    /// How a dry run of the files `name` ends. It succeeds only if all of them were compared, and match.
    pub fn verdict(&self, name: &str) -> Result<(), Failure> {
        if self.drift {
            return Err(Failure::new(Exit::Found, format!("the fleet differs from {name}"), ""));
        }
        if self.not_compared.is_empty() {
            return Ok(());
        }
        let why =
            format!("no difference was found, but you may not compare {}", some_names(&self.not_compared));
        let failure = Failure::new(Exit::NeedsPerson, format!("the fleet may differ from {name}"), why);
        Err(failure.fix("have an admin run the dry run"))
    }

    /// Records how a step ended, and returns that in words.
    pub fn record(&mut self, at: usize, error: Option<String>) -> String {
        let line = &mut self.changes[at];
        line.result = if error.is_some() { Outcome::Failed } else { Outcome::Done };
        line.error = error.unwrap_or_default();
        line.outcome()
    }

    /// Each step with its differences.
    pub fn plan_text(&self) -> String {
        let mut lines = Vec::new();
        for line in &self.changes {
            let (verb, _) = words(line.action);
            lines.push(match line.position.as_str() {
                "" => format!("{verb} {} {}", line.kind, line.name),
                position => format!("{verb} {} {} ({position})", line.kind, line.name),
            });
            let differences = line.differences.iter().flat_map(Difference::lines);
            lines.extend(differences.map(|text| format!("  {}", printable(&text))));
            lines.extend(line.not_checked.iter().map(|what| format!("  not checked: {what}")));
        }
        lines.join("\n")
    }

    fn summary(&self) -> String {
        let mut parts = Vec::new();
        for action in [Action::Create, Action::Update, Action::Remove] {
            let lines = self.changes.iter().filter(|line| line.action == action);
            let count = lines.filter(|line| matches!(line.result, Outcome::Planned | Outcome::Done)).count();
            let (verb, done) = words(action);
            parts.push(if self.dry_run { format!("{count} to {verb}") } else { format!("{count} {done}") });
        }
        parts.push(format!("{} unchanged", self.unchanged));
        let ended = |result: Outcome| self.changes.iter().filter(|line| line.result == result).count();
        for (count, label) in [
            (self.not_compared.len(), "not compared"),
            (ended(Outcome::Failed), "failed"),
            (ended(Outcome::Pending), "pending"),
            (self.unlisted.iter().map(|kept| kept.names.len()).sum::<usize>(), "not in the files"),
        ] {
            if count > 0 {
                parts.push(format!("{count} {label}"));
            }
        }
        parts.join(", ") + if self.dry_run { "; nothing was changed" } else { "" }
    }
}

impl Line {
    fn outcome(&self) -> String {
        match self.result {
            Outcome::Done => format!("{} {} {}", self.kind, self.name, words(self.action).1),
            Outcome::Failed => format!("{} {} failed: {}", self.kind, self.name, self.error),
            Outcome::Planned | Outcome::Pending => format!("{} {} pending", self.kind, self.name),
        }
    }
}

fn words(action: Action) -> (&'static str, &'static str) {
    match action {
        Action::Create => ("create", "created"),
        Action::Update => ("update", "updated"),
        Action::Remove => ("remove", "removed"),
    }
}

impl Show for Report {
    fn page(&self) -> Page {
        // A real run has printed its plan and its progress already.
        let failed = self.changes.iter().filter(|line| line.result == Outcome::Failed).map(Line::outcome);
        let steps = if self.dry_run { self.plan_text() } else { failed.collect::<Vec<_>>().join("\n") };
        let kept = self.unlisted.iter().map(|kept| {
            let label = if kept.drift { "drift, not in the files" } else { "not in the files" };
            format!("{label} and kept, in {}: {}", kept.section, some_names(&kept.names))
        });
        let notes: Vec<String> =
            kept.chain(self.not_checked.iter().map(|what| format!("not checked: {what}"))).collect();
        let review = self.review.as_ref().map(ReviewView::text).unwrap_or_default();
        Page::from(steps).and(notes.join("\n")).and(Page::sentences(review)).and(self.summary())
    }
}
