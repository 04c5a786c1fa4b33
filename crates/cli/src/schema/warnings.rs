//! The warnings of `reeve schema push` about the versions that it adds.

use reeve_schema::{Folder, lint};
use serde::Serialize;

use crate::session::Session;

/// Printed for people; JSON output has all.
const SHOWN_MAX: usize = 30;

/// A statement that harms a database in use.
#[derive(Debug, Serialize)]
pub struct Warning {
    path: String,
    line: u32,
    harm: &'static str,
    rule: String,
    message: &'static str,
}

/// Checks the added versions, prints what it finds, and returns it.
pub(super) fn report(session: &Session, folder: &Folder, added: &[String]) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for version in folder
        .versions
        .iter()
        .filter(|version| added.contains(&version.name))
    {
        warnings.extend(lint(&version.file, &version.up));
        if let Err(error) = version.down(folder.layout) {
            session.say(&format!("warning: this down script cannot run: {error}"));
        }
    }
    // In a long history, the newest versions are those that will reach tenants in use.
    let hidden = warnings.len().saturating_sub(SHOWN_MAX);
    if hidden > 0 {
        session.say(&format!(
            "warning: {hidden} warnings about earlier versions are left out; -o json lists all"
        ));
    }
    for warning in &warnings[hidden..] {
        session.say(&format!("warning: {warning}"));
    }
    let view = |warning: reeve_schema::Warning| Warning {
        path: warning.path,
        line: warning.line,
        harm: warning.harm.name(),
        rule: warning.rule,
        message: warning.message,
    };
    warnings.into_iter().map(view).collect()
}
