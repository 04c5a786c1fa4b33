//! The flags of a takeover, and the report that a takeover and a give-back show before they change anything.

use std::path::PathBuf;

use clap::Args;
use reeve_domain::takeover::Obstacle;
use reeve_installer::takeover::{Options, Report};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::machine;
use crate::args::dry_run::DryRunArgs;
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show};
use crate::session::Session;
use crate::signals;

const HEADING: &str = "Taking over a running server";

#[derive(Debug, Args)]
pub(crate) struct TakeoverArgs {
    /// Let Reeve run the PostgreSQL server in this data folder; by default the only running one
    ///
    /// The server restarts once, and no data is copied. It keeps its port, logins, rules and settings.
    /// `reeve host give-back` undoes this.
    #[arg(long, num_args = 0..=1, value_name = "DATA_DIR", help_heading = HEADING)]
    take_over: Option<Option<PathBuf>>,
    /// The superuser as which the data folder's owner logs in over the socket; by default postgres
    #[arg(long, requires = "take_over", value_name = "NAME", help_heading = HEADING)]
    superuser: Option<String>,
    /// The file with the CA of the server's certificate, or `system` for the CAs that this machine trusts
    ///
    /// It is not needed if the certificate is self-signed, or if its file includes the root.
    #[arg(long, requires = "take_over", value_name = "FILE", help_heading = HEADING)]
    certificate_ca: Option<PathBuf>,
}

impl TakeoverArgs {
    /// `None` without `--take-over`.
    pub(crate) fn options(&self) -> Option<Options> {
        Some(Options {
            data_dir: self.take_over.clone()?,
            superuser: self.superuser.clone().unwrap_or_else(|| "postgres".to_owned()),
            certificate_ca: self.certificate_ca.clone(),
        })
    }
}

#[derive(Serialize)]
struct Shown<'a> {
    #[serde(flatten)]
    fields: Map<String, Value>,
    changes: &'a [String],
    obstacles: &'a [Obstacle],
    consequences: Vec<Value>,
}

impl Show for Shown<'_> {
    /// The consequences are left out, because every dry run's page ends with them.
    fn page(&self) -> Page {
        let obstacles = self.obstacles.iter().map(|one| format!("{}\n    remedy: {}", one.what, one.remedy));
        list("Changes", self.changes.iter().cloned()).and(list("Obstacles", obstacles))
    }
}

fn list(title: &str, items: impl Iterator<Item = String>) -> Page {
    let lines: Vec<String> = items.map(|item| format!("- {item}")).collect();
    match lines.is_empty() {
        true => Page::default(),
        false => Page::sentences(lines.join("\n")).under(title),
    }
}

/// Prints the report, and fails if it has an obstacle. `fields` are added to the JSON.
pub(crate) fn print_dry_run(
    report: &Report,
    would: String,
    fields: Map<String, Value>,
    session: &Session,
) -> Result<(), Failure> {
    session.check_consequences(&report.consequences, true)?;
    let consequences = report.consequences.iter().map(|one| {
        json!({ "kind": one.kind.name(), "description": one.description, "flag": format!("--{}", one.kind.flag()) })
    });
    let (changes, obstacles) = (&report.changes, &report.obstacles);
    let shown = Shown { fields, changes, obstacles, consequences: consequences.collect() };
    let would = if obstacles.is_empty() { would } else { format!("without the obstacles, {would}") };
    DryRunArgs { dry_run: true }.print(session, would, shown)?;
    let what = match obstacles.len() {
        0 => return Ok(()),
        1 => "there is an obstacle".to_owned(),
        count => format!("there are {count} obstacles"),
    };
    let all: Vec<&str> = obstacles.iter().map(|one| one.what.as_str()).collect();
    Err(Failure::new(Exit::Conflict, what, all.join("; ")))
}

pub(crate) fn problems(report: &Report) -> Vec<Failure> {
    let problem = |one: &Obstacle| Failure::new(Exit::Conflict, one.what.clone(), "").fix(one.remedy.clone());
    report.obstacles.iter().map(problem).collect()
}

/// Lists the changes. Fails if there is an obstacle, or unless the user accepts the consequences.
pub(crate) fn accept(report: &Report, session: &Session) -> Result<(), Failure> {
    machine::refuse(&problems(report), session)?;
    for change in &report.changes {
        session.print_note(&format!("- {change}"));
    }
    session.check_consequences(&report.consequences, false)?;
    // A lost SSH connection must not leave the server stopped.
    signals::survive_hangup()
}
