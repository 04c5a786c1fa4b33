//! Explains why an operation failed. The reason is one of Reeve's own codes, or a PostgreSQL SQLSTATE.

use serde::Serialize;

use super::operation_codes::CODES;
use super::sqlstates::{SQLSTATE_CLASSES, SQLSTATES};
use super::without_links;
use crate::output::{Page, Show, col, table, wrap};

/// A code, its meaning and its fix. The meaning and the fix are Markdown.
pub(super) type Row = (&'static str, &'static str, &'static str);

#[derive(Clone, Debug, Serialize)]
pub(super) struct OperationReason {
    pub reason: String,
    pub meaning: String,
    pub fix: String,
}

/// Reeve's own codes.
pub(super) fn codes() -> Vec<OperationReason> {
    rows(CODES).collect()
}

/// Looks up a code or a SQLSTATE. A SQLSTATE that is not in `SQLSTATES` gets the explanation of its class.
pub(super) fn find(wanted: &str) -> Option<OperationReason> {
    let mut listed = rows(CODES).chain(rows(SQLSTATES));
    listed.find(|row| row.reason == wanted).or_else(|| by_class(wanted))
}

fn by_class(wanted: &str) -> Option<OperationReason> {
    if wanted.len() != 5 || !wanted.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return None;
    }
    let class = rows(SQLSTATE_CLASSES).find(|row| wanted.starts_with(&row.reason));
    // If the class is unknown, the code may be a custom SQLSTATE that a migration raised. Assume so only if the code
    // contains a digit. Otherwise it is more likely a typo, and gets no explanation.
    let custom = || rows(SQLSTATE_CLASSES).find(|row| row.reason == "other");
    let class = class.or_else(|| wanted.contains(|c: char| c.is_ascii_digit()).then(custom)?)?;
    Some(OperationReason {
        reason: wanted.to_owned(),
        meaning: format!("A PostgreSQL error of class {}. {}", &wanted[..2], class.meaning),
        fix: class.fix,
    })
}

fn rows(table: &'static [Row]) -> impl Iterator<Item = OperationReason> {
    table.iter().map(|(reason, meaning, fix)| OperationReason {
        reason: (*reason).to_owned(),
        meaning: without_links(meaning),
        fix: without_links(fix),
    })
}

impl Show for OperationReason {
    fn page(&self) -> Page {
        let meaning = table([wrap("")], [vec![self.meaning.clone()]]);
        let rows = [
            ["what to do", self.fix.as_str()],
            ["details", "`reeve op get ID` shows the step that failed and its message"],
        ];
        let rows = rows.map(|row| row.map(str::to_owned).to_vec());
        meaning.under(&self.reason).and(table([col(""), wrap("")], rows))
    }

    fn names(&self) -> Vec<String> {
        vec![self.reason.clone()]
    }
}
