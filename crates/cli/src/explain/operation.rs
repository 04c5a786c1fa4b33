//! Explains the reasons that failed operations show: Reeve's own codes and PostgreSQL's SQLSTATEs.

use serde::Serialize;

use super::{ERRORS, without_links};
use crate::show::{Page, Show, col, table, wrap};

const CODES: &str = "Why an operation failed";
const SQLSTATES: &str = "SQLSTATEs";
const SQLSTATE_CLASSES: &str = "SQLSTATE classes";

#[derive(Clone, Debug, Serialize)]
pub(super) struct OperationReason {
    pub reason: String,
    pub meaning: String,
    pub fix: String,
}

/// Reeve's own codes, in the order of the page.
pub(super) fn codes() -> Vec<OperationReason> {
    rows(CODES).collect()
}

/// A code or a SQLSTATE that the page lists; any other SQLSTATE by its class.
pub(super) fn find(wanted: &str) -> Option<OperationReason> {
    let mut listed = rows(CODES).chain(rows(SQLSTATES));
    listed
        .find(|row| row.reason == wanted)
        .or_else(|| by_class(wanted))
}

fn by_class(wanted: &str) -> Option<OperationReason> {
    if wanted.len() != 5 || !wanted.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return None;
    }
    let class = rows(SQLSTATE_CLASSES).find(|row| wanted.starts_with(&row.reason));
    // A word of five letters is more likely a typing mistake than a code that a migration raised.
    let custom = || rows(SQLSTATE_CLASSES).find(|row| row.reason == "other");
    let class = class.or_else(|| wanted.contains(|c: char| c.is_ascii_digit()).then(custom)?)?;
    Some(OperationReason {
        reason: wanted.to_owned(),
        meaning: format!("A PostgreSQL error of class {}. {}", &wanted[..2], class.meaning),
        fix: class.fix,
    })
}

/// The rows of the table under a heading of the page.
fn rows(heading: &'static str) -> impl Iterator<Item = OperationReason> {
    let sections = ERRORS.split("\n## ");
    let section = sections.filter(move |section| section.lines().next() == Some(heading));
    section.flat_map(str::lines).filter_map(|line| {
        let (reason, rest) = line.strip_prefix("| `")?.split_once("` | ")?;
        let (meaning, fix) = rest.strip_suffix(" |")?.split_once(" | ")?;
        Some(OperationReason {
            reason: reason.to_owned(),
            meaning: without_links(meaning),
            fix: without_links(fix),
        })
    })
}

impl Show for OperationReason {
    fn page(&self) -> Page {
        let meaning = table([wrap("")], [vec![self.meaning.clone()]]);
        let rows = [
            ["what to do", self.fix.as_str()],
            [
                "details",
                "`reeve op get ID` shows the step that failed and its message",
            ],
        ];
        let rows = rows.map(|row| row.map(str::to_owned).to_vec());
        meaning.under(&self.reason).and(table([col(""), wrap("")], rows))
    }

    fn names(&self) -> Vec<String> {
        vec![self.reason.clone()]
    }
}
