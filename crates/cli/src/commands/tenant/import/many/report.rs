//! Shows the progress and the result of many imports as one table.
//!
//! On a terminal, the table of the running imports is redrawn in place. Otherwise each change is printed as a line.

use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use tokio::sync::watch;

use crate::commands::tenant::databases::Chosen;
use crate::failure::{Exit, Failure};
use crate::output::moving::short_time;
use crate::output::page::shortened;
use crate::output::{Page, Show, col, printable, table};
use crate::session::{Part, Session};

const WIDTH: usize = 80;
const WAITING: &str = "waiting";
const FAILED: &str = "failed";

/// How the work on one database ended, unless it failed.
pub(super) enum Outcome {
    Imported {
        paused_ms: Option<u64>,
    },
    ImportedEarlier {
        /// Set if the source may have been written since, and says why that is not known.
        not_checked: Option<&'static str>,
    },
    /// A dry run found no obstacle.
    Checked,
    WentBack,
    CleanedUp,
    /// There was nothing to go back from, or nothing that could be cleaned up.
    Skipped,
    NotStarted,
}

#[derive(Serialize)]
pub(super) struct Report {
    dry_run: bool,
    imports: Vec<Row>,
    #[serde(skip)]
    display: ProgressBar,
}

#[derive(Serialize)]
struct Row {
    database: String,
    tenant: String,
    state: String,
    paused_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    not_checked: Option<&'static str>,
    error: Option<String>,
    #[serde(skip)]
    exit: Option<Exit>,
    /// The phase of an import that has not ended.
    #[serde(skip)]
    phase: Option<watch::Receiver<String>>,
}

impl Report {
    /// Also returns each database's part, through which its import reports.
    pub(super) fn start(chosen: &[Chosen], dry_run: bool, session: &Session) -> (Report, Vec<Part>) {
        let display = match ProgressStyle::with_template("{msg}") {
            Ok(style) if session.is_watched() => ProgressBar::new_spinner().with_style(style),
            _ => ProgressBar::hidden(),
        };
        let (mut imports, mut parts) = (Vec::new(), Vec::new());
        for one in chosen {
            let (sender, receiver) = watch::channel(WAITING.to_owned());
            parts.push(Part { name: one.slug.clone(), display: display.clone(), phase: sender });
            imports.push(Row {
                database: one.database.clone(),
                tenant: one.slug.clone(),
                state: WAITING.to_owned(),
                paused_ms: None,
                not_checked: None,
                error: None,
                exit: None,
                phase: Some(receiver),
            });
        }
        (Report { dry_run, imports, display }, parts)
    }

    pub(super) fn draw(&mut self, session: &Session) {
        for row in &mut self.imports {
            let phase = row.phase.as_ref().map(|phase| printable(&phase.borrow()));
            if let Some(phase) = phase.filter(|phase| *phase != row.state) {
                row.state = phase;
                if !session.is_watched() {
                    session.print_note(&row.line());
                }
            }
        }
        let waiting = self.imports.iter().filter(|row| row.state == WAITING).count();
        let running = self.imports.iter().filter(|row| row.phase.is_some() && row.state != WAITING);
        let running: Vec<Vec<String>> =
            running.map(|row| vec![row.tenant.clone(), row.state.clone()]).collect();
        let (ended, failed) = (self.imports.len() - waiting - running.len(), self.failed());
        let page = table(["TENANT", "STATE"].map(col), running);
        let page = page.over(format!("{} done, {failed} failed, {waiting} waiting", ended - failed));
        self.display.set_message(shortened(&page.plain(), WIDTH));
    }

    pub(super) fn end(&mut self, at: usize, result: Result<Outcome, Failure>, session: &Session) {
        let row = &mut self.imports[at];
        row.phase = None;
        let state = match result {
            Ok(Outcome::Imported { paused_ms }) => {
                row.paused_ms = paused_ms;
                "imported"
            }
            Ok(Outcome::ImportedEarlier { not_checked }) => {
                row.not_checked = not_checked;
                "imported earlier"
            }
            Ok(Outcome::Checked) => "checked",
            Ok(Outcome::WentBack) => "went back",
            Ok(Outcome::CleanedUp) => "cleaned up",
            Ok(Outcome::Skipped) => "skipped",
            Ok(Outcome::NotStarted) => "not started",
            Err(failure) => {
                self.display.suspend(|| session.print_warning(&format!("{}: error: {failure}", row.tenant)));
                (row.exit, row.error) = (Some(failure.exit), Some(failure.to_string()));
                FAILED
            }
        };
        state.clone_into(&mut row.state);
        self.display.suspend(|| session.print_note(&row.line()));
    }

    /// Records that the imports which have not ended will not start.
    pub(super) fn end_waiting(&mut self, session: &Session) {
        for at in 0..self.imports.len() {
            if self.imports[at].phase.is_some() {
                self.end(at, Ok(Outcome::NotStarted), session);
            }
        }
    }

    /// Prints the final table, and fails unless every database is done.
    pub(super) fn finish(self, is_stopped: bool, session: &Session) -> Result<(), Failure> {
        self.display.finish_and_clear();
        session.print(&self)?;
        let exit = match self.failed() {
            _ if self.imports.iter().any(|row| row.exit == Some(Exit::NeedsPerson)) => Exit::NeedsPerson,
            _ if is_stopped => Exit::Interrupted,
            0 => return Ok(()),
            _ => Exit::Error,
        };
        let what = match exit {
            Exit::Interrupted => "interrupted".to_owned(),
            _ => format!("{} of {} databases failed", self.failed(), self.imports.len()),
        };
        Err(Failure::new(exit, what, "")
            .fix("read the errors above, then repeat the command; it skips what is done"))
    }

    fn failed(&self) -> usize {
        self.imports.iter().filter(|row| row.exit.is_some()).count()
    }
}

impl Row {
    fn state_text(&self) -> String {
        match self.not_checked {
            Some(what) => format!("{}; not checked: {what}", self.state),
            None => self.state.clone(),
        }
    }

    fn line(&self) -> String {
        let paused = self.paused_ms.map(|ms| format!(", paused {}", short_time(ms))).unwrap_or_default();
        shortened(&format!("{}: {}{paused}", self.tenant, self.state_text()), WIDTH)
    }
}

impl Show for Report {
    fn page(&self) -> Page {
        // Only --follow measures a pause.
        let columns = if self.imports.iter().any(|row| row.paused_ms.is_some()) { 4 } else { 3 };
        let rows = self.imports.iter().map(|row| {
            let paused = row.paused_ms.map(short_time).unwrap_or_default();
            let mut cells = vec![row.database.clone(), row.tenant.clone(), row.state_text(), paused];
            cells.truncate(columns);
            cells
        });
        let page = table(["DATABASE", "TENANT", "STATE", "PAUSED"].into_iter().take(columns).map(col), rows);
        if self.dry_run { page.over("this was a dry run; nothing was changed") } else { page }
    }
}
