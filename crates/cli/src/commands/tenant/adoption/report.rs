//! The result of `reeve tenant adopt`, `seal` or `release`. Equal findings of several databases are shown once.

use reeve_client::v1;
use serde::Serialize;

use super::batch::Request;
use super::old_logins::OldLogin;
use super::plan::Plan;
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show, lines};
use crate::session::Session;

const NAMES_SHOWN: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Outcome {
    /// Nothing prevents the change, and it has not been requested.
    Ready,
    /// There is nothing to do.
    Skipped,
    Refused,
    /// The operation had not ended when the command stopped waiting.
    Running,
    Done,
    Failed,
}

/// One database, and what the command did with it.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    pub slug: String,
    pub database: String,
    pub result: Outcome,
    /// Empty unless an operation was started.
    pub operation: String,
    /// Why the change was refused, or has failed.
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
    /// Only for `adopt`.
    #[serde(flatten)]
    pub plan: Option<Plan>,
    /// Only for `seal`, and only if the agent has answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old_logins: Option<Vec<OldLogin>>,
    #[serde(skip)]
    pub request: Option<Request>,
    /// In a dry run, whether the row is ready only with `--force`.
    #[serde(skip)]
    pub needs_force: bool,
    #[serde(skip)]
    exit: Exit,
}

impl Row {
    pub fn new(slug: &str, database: &str) -> Row {
        Row {
            slug: slug.to_owned(),
            database: database.to_owned(),
            result: Outcome::Ready,
            operation: String::new(),
            errors: Vec::new(),
            warnings: Vec::new(),
            plan: None,
            old_logins: None,
            request: None,
            needs_force: false,
            exit: Exit::Ok,
        }
    }

    pub fn of(tenant: &v1::Tenant) -> Row {
        Row::new(&tenant.slug, tenant.placement.as_ref().map_or("", |placement| &placement.database))
    }

    /// The name by which the user has chosen this row: the database for an adoption, and otherwise the tenant.
    pub fn name(&self) -> &str {
        if self.plan.is_some() { &self.database } else { &self.slug }
    }

    pub fn refuse(&mut self, why: impl Into<String>) {
        self.end(Outcome::Refused, Exit::Conflict, why.into());
    }

    pub fn end(&mut self, result: Outcome, exit: Exit, why: String) {
        (self.result, self.exit) = (result, exit);
        self.errors.push(why);
    }
}

/// The words that differ between the commands.
#[derive(Clone, Copy)]
pub(super) struct Words {
    /// Such as "sealed".
    pub done: &'static str,
    /// What the skipped rows are, such as "already sealed".
    pub skipped: &'static str,
}

#[derive(Serialize)]
struct Report<'a> {
    dry_run: bool,
    tenants: &'a [Row],
    #[serde(skip)]
    page: Page,
}

impl Show for Report<'_> {
    fn lines(&self) -> Vec<String> {
        lines(self.tenants)
    }

    fn page(&self) -> Page {
        self.page.clone()
    }
}

/// Prints `top`, the warnings, the errors and a summary. Fails if a row was refused or did not finish.
pub(super) fn conclude(
    session: &Session,
    rows: &[Row],
    top: Page,
    words: Words,
    dry_run: bool,
) -> Result<(), Failure> {
    let page = top
        .and(findings("Warnings", rows, |row| row.warnings.as_slice()))
        .and(findings(if dry_run { "Obstacles" } else { "Errors" }, rows, |row| row.errors.as_slice()))
        .and(Page::sentences(summary(rows, words, dry_run)));
    session.print(&Report { dry_run, tenants: rows, page })?;
    let left: Vec<&Row> = rows.iter().filter(|row| row.exit != Exit::Ok).collect();
    let Some(exit) = left.iter().map(|row| row.exit).max_by_key(|exit| *exit as u8) else {
        return Ok(());
    };
    let how = if dry_run { "cannot be" } else { "could not be" };
    let what = format!("{} of {} {how} {}: {}", left.len(), rows.len(), words.done, some_of(&left));
    let mut failure = Failure::new(exit, what, "").fix("remove the causes, and run the command again");
    if let [row] = left.as_slice() {
        failure.why = row.errors.join("; ");
    }
    Err(failure)
}

/// Lists each distinct sentence once, with the rows that have it.
pub(super) fn findings(title: &str, rows: &[Row], sentences: fn(&Row) -> &[String]) -> Page {
    let all = rows.iter().flat_map(|row| sentences(row).iter().map(move |sentence| (sentence, row)));
    let finding = |(sentence, having): &(&String, Vec<&Row>)| match rows.len() {
        1 => format!("- {sentence}"),
        total => format!("- {sentence}\n    {} of {total}: {}", having.len(), some_of(having)),
    };
    let listed: Vec<String> = grouped(all).iter().map(finding).collect();
    match listed.is_empty() {
        true => Page::default(),
        false => Page::sentences(listed.join("\n")).under(format!("{title}:")),
    }
}

/// Groups rows by their key, in the order in which the keys first appear.
pub(super) fn grouped<'a, K: PartialEq>(all: impl Iterator<Item = (K, &'a Row)>) -> Vec<(K, Vec<&'a Row>)> {
    let mut groups: Vec<(K, Vec<&Row>)> = Vec::new();
    for (key, row) in all {
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, rows)) => rows.push(row),
            None => groups.push((key, vec![row])),
        }
    }
    groups
}

/// The first few names, and how many more there are.
pub(super) fn some_of(rows: &[&Row]) -> String {
    let names: Vec<&str> = rows.iter().take(NAMES_SHOWN).map(|row| row.name()).collect();
    match rows.len() - names.len() {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

fn summary(rows: &[Row], words: Words, dry_run: bool) -> String {
    let count = |result| rows.iter().filter(|row| row.result == result).count();
    let forced = rows.iter().filter(|row| row.result == Outcome::Ready && row.needs_force).count();
    let mut text = match dry_run {
        true => format!("{} can be {}", count(Outcome::Ready) - forced, words.done),
        false => format!("{} {}", count(Outcome::Done), words.done),
    };
    for (number, label) in [
        (forced, "only with --force"),
        (count(Outcome::Skipped), words.skipped),
        (count(Outcome::Refused), "refused"),
        (count(Outcome::Failed), "failed"),
        (count(Outcome::Running), "still running"),
        (if dry_run { 0 } else { count(Outcome::Ready) }, "not started"),
    ] {
        if number > 0 {
            text.push_str(&format!(", {number} {label}"));
        }
    }
    if dry_run { text + "; nothing was changed" } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_shown_once_with_the_first_names() {
        let mut rows = ["a", "b", "c", "d", "e"].map(|slug| Row::new(slug, slug));
        rows[..4].iter_mut().for_each(|row| row.refuse("in use"));
        rows[1].refuse("suspended");
        let expected = "Errors:\n- in use\n    4 of 5: a, b, c and 1 more\n- suspended\n    1 of 5: b";
        assert_eq!(findings("Errors", &rows, |row| row.errors.as_slice()).plain(), expected);
        let words = Words { done: "sealed", skipped: "already sealed" };
        assert_eq!(summary(&rows, words, true), "1 can be sealed, 4 refused; nothing was changed");
        assert_eq!(summary(&rows, words, false), "0 sealed, 4 refused, 1 not started");
        rows[4].needs_force = true;
        let expected = "0 can be sealed, 1 only with --force, 4 refused; nothing was changed";
        assert_eq!(summary(&rows, words, true), expected);
    }
}
