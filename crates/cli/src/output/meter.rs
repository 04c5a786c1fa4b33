//! Shows the progress of a long step. On a terminal, one line is updated in place. Otherwise a new line is printed
//! from time to time.

use std::fmt;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use reeve_client::v1;
use serde::Serialize;

use super::{bytes, printable};
use crate::session::Session;

const LOG_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StepProgress {
    pub done: u64,
    /// 0 if unknown.
    pub total: u64,
    pub unit: String,
    pub note: String,
}

impl From<&v1::Progress> for StepProgress {
    fn from(progress: &v1::Progress) -> StepProgress {
        StepProgress {
            done: progress.done,
            total: progress.total,
            unit: progress.unit.clone(),
            note: progress.note.clone(),
        }
    }
}

impl fmt::Display for StepProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StepProgress { done, total, unit, note } = self;
        match (unit.as_str(), *total) {
            ("", _) => f.write_str(note),
            ("bytes", 0) => write!(f, "{note}: {}", bytes(*done)),
            ("bytes", total) => {
                let percent = (done.saturating_mul(100) / total).min(100);
                write!(f, "{note}: {} of {} ({percent} %)", bytes(*done), bytes(total))
            }
            (unit, 0) => write!(f, "{note}: {done} {unit}"),
            (unit, total) => write!(f, "{note}: {done} of {total} {unit}"),
        }
    }
}

/// The progress of the operation that a command waits for.
#[derive(Default)]
pub struct Meter {
    last: Option<StepProgress>,
    /// The progress of a tenant move. If set, it is shown instead of the step's progress.
    of_move: Option<String>,
    line: Option<ProgressBar>,
    logged: Option<Instant>,
}

impl Meter {
    /// Records the latest progress, and returns whether it has changed.
    pub fn advance(&mut self, progress: Option<&v1::Progress>) -> bool {
        let now = progress.map(StepProgress::from);
        std::mem::replace(&mut self.last, now) != self.last
    }

    /// Like `advance`, for the line that describes a move's progress.
    pub fn advance_move(&mut self, now: Option<String>) -> bool {
        std::mem::replace(&mut self.of_move, now) != self.of_move
    }

    /// Clears the progress line, so that other lines can be printed.
    pub fn hide(&mut self) {
        self.line = None;
    }

    pub fn show(&mut self, session: &Session) {
        let of_step = self.last.as_ref().map(ToString::to_string);
        let text = self.of_move.clone().or(of_step);
        self.show_text(session, text.unwrap_or_default());
    }

    pub fn show_text(&mut self, session: &Session, text: String) {
        if text.is_empty() {
            return self.hide();
        }
        if session.is_watched() {
            self.line.get_or_insert_with(spinner).set_message(printable(&text));
        } else if self.logged.get_or_insert_with(Instant::now).elapsed() >= LOG_INTERVAL {
            self.logged = None;
            session.print_note(&format!("   {text}"));
        }
    }
}

fn spinner() -> ProgressBar {
    let style = ProgressStyle::with_template(" {spinner} {wide_msg}");
    let line = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
    line.with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_shown_in_its_unit() {
        for (done, total, unit, expected) in [
            (7, 0, "", "loading"),
            (1536, 0, "bytes", "loading: 1.5 KiB"),
            (512, 2048, "bytes", "loading: 512 B of 2.0 KiB (25 %)"),
            (3, 0, "tables", "loading: 3 tables"),
            (3, 4, "tables", "loading: 3 of 4 tables"),
        ] {
            let progress = v1::Progress {
                done,
                total,
                unit: unit.to_owned(),
                note: "loading".to_owned(),
                transfer_endpoints: Vec::new(),
            };
            assert_eq!(StepProgress::from(&progress).to_string(), expected);
            let mut meter = Meter::default();
            assert!(meter.advance(Some(&progress)) && !meter.advance(Some(&progress)));
        }
    }
}
