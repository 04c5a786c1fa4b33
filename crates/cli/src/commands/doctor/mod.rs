//! `reeve doctor`: checks this machine's context file, certificate and connection to each node.
//!
//! ```text
//! config (file, context) ─► identity (certificate, key, root) ─► node (name, TCP, TLS, API, clock, version)
//! ```
//! A check is skipped if it depends on a check that has failed. `reeve cluster check` covers the cluster's own health.

mod config;
mod identity;
mod node;
#[cfg(test)]
mod tests;

use std::time::SystemTime;

use clap::Args;
use futures::future::join_all;
use serde::Serialize;

use crate::failure::{Exit, Failure};
use crate::output::checklist::{ChecklistItem, ticks, verdict};
use crate::output::{Page, Show};
use crate::session::Session;

/// Check this machine's context file, certificate, key and connection to each node
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve doctor\n  reeve doctor --context hospital\n  reeve doctor -o json\n\nNothing is changed, and no secret is shown. `reeve cluster check` checks the cluster itself."
)]
pub struct Doctor {}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    Ok,
    /// For information only.
    Note,
    Warning,
    Failure,
    /// Not run, because a check that it depends on has failed.
    Skipped,
}

impl Level {
    fn as_str(self) -> &'static str {
        match self {
            Level::Ok => "ok",
            Level::Note => "note",
            Level::Warning => "warning",
            Level::Failure => "failure",
            Level::Skipped => "skipped",
        }
    }
}

/// One check and its result.
#[derive(Clone, Debug, Serialize)]
pub struct Check {
    /// What is checked: `configuration`, `identity`, or a node's address.
    pub about: String,
    /// A stable identifier for scripts.
    pub kind: &'static str,
    pub question: String,
    pub result: Level,
    /// A message that describes the result.
    #[serde(rename = "told")]
    pub message: String,
    pub fix: String,
}

impl Check {
    fn new(kind: &'static str, question: impl Into<String>, result: Level) -> Check {
        Check {
            about: String::new(),
            kind,
            question: question.into(),
            result,
            message: String::new(),
            fix: String::new(),
        }
    }

    fn ok(kind: &'static str, question: impl Into<String>, message: impl Into<String>) -> Check {
        Check::new(kind, question, Level::Ok).message(message)
    }

    fn skipped(kind: &'static str, question: impl Into<String>) -> Check {
        Check::new(kind, question, Level::Skipped)
    }

    fn failed(
        kind: &'static str,
        question: impl Into<String>,
        message: impl Into<String>,
        fix: impl Into<String>,
    ) -> Check {
        Check::new(kind, question, Level::Failure).message(message).fix(fix)
    }

    fn message(mut self, message: impl Into<String>) -> Check {
        self.message = message.into();
        self
    }

    fn fix(mut self, fix: impl Into<String>) -> Check {
        self.fix = fix.into();
        self
    }

    fn about(mut self, about: &str) -> Check {
        self.about = about.to_owned();
        self
    }
}

#[derive(Debug, Serialize)]
pub struct DoctorReport {
    pub passed: bool,
    pub checks: Vec<Check>,
}

impl DoctorReport {
    fn of(checks: Vec<Check>) -> DoctorReport {
        DoctorReport { passed: checks.iter().all(|check| check.result != Level::Failure), checks }
    }
}

impl Show for DoctorReport {
    fn page(&self) -> Page {
        let mut page = Page::default();
        for group in self.checks.chunk_by(|one, next| one.about == next.about) {
            let about = group.first().map(|check| check.about.as_str()).unwrap_or_default();
            page = page.and(ticks(group.iter().map(tick_of)).under(about));
        }
        page.and(verdict(self.checks.iter().map(|check| check.result.as_str())))
    }
}

fn tick_of(check: &Check) -> ChecklistItem<'_> {
    let is_well = matches!(check.result, Level::Ok | Level::Skipped) || check.message.is_empty();
    ChecklistItem {
        result: check.result.as_str(),
        question: &check.question,
        seen: if is_well { &check.message } else { "" },
        found: match is_well {
            true => Vec::new(),
            false => vec![(&check.message, &check.fix)],
        },
    }
}

pub async fn run(_: Doctor, session: &Session) -> Result<(), Failure> {
    let examined = examine(session).await;
    session.print(&examined)?;
    match examined.passed {
        true => Ok(()),
        false => {
            let failure = Failure::new(
                Exit::Found,
                "this machine's setup or its connection to the cluster has a problem",
                "",
            );
            Err(failure.fix("apply the fix shown under each failed check"))
        }
    }
}

async fn examine(session: &Session) -> DoctorReport {
    let (mut checks, meant) = config::diagnose(session);
    let Some(context) = meant else {
        return DoctorReport::of(checks);
    };
    let (identity_checks, credentials) = identity::diagnose(&context, SystemTime::now());
    checks.extend(identity_checks);
    let nodes = context.nodes.iter().map(|address| node::diagnose(address, credentials.as_ref()));
    checks.extend(join_all(nodes).await.into_iter().flatten());
    DoctorReport::of(checks)
}
