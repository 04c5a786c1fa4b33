//! Progress lines. On a terminal, each line is updated in place. Otherwise, it is printed once, when its task ends.

use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};

/// The set of progress lines.
pub struct ProgressDisplay {
    lines: MultiProgress,
    is_terminal: bool,
}

/// The progress line of one task.
pub struct ProgressLine {
    bar: ProgressBar,
    name: String,
    is_terminal: bool,
}

impl ProgressDisplay {
    /// Draws on standard output when that is a terminal.
    pub fn new() -> ProgressDisplay {
        let is_terminal = std::io::IsTerminal::is_terminal(&std::io::stdout());
        let target = if is_terminal { ProgressDrawTarget::stdout() } else { ProgressDrawTarget::hidden() };
        ProgressDisplay { lines: MultiProgress::with_draw_target(target), is_terminal }
    }

    /// Begins a line.
    pub fn line(&self, name: &str, location: &str) -> ProgressLine {
        let bar = self.lines.add(ProgressBar::new_spinner());
        if let Ok(style) = ProgressStyle::with_template("    {spinner} {prefix:<24} {msg}") {
            bar.set_style(style);
        }
        let name = format!("{name} ({location})");
        bar.set_prefix(name.clone());
        bar.enable_steady_tick(Duration::from_millis(120));
        ProgressLine { bar, name, is_terminal: self.is_terminal }
    }
}

impl Default for ProgressDisplay {
    fn default() -> ProgressDisplay {
        ProgressDisplay::new()
    }
}

impl ProgressLine {
    /// Shows the task's current activity.
    pub fn tell(&self, what: &str) {
        self.bar.set_message(what.to_owned());
    }

    /// Shows the task's result, and leaves the line on the screen.
    pub fn end(&self, how: &str, took: Duration) {
        let ended = format!("{how} in {:.1} s", took.as_secs_f64());
        self.bar.finish_with_message(ended.clone());
        if !self.is_terminal {
            say!("    · {:<24} {ended}", self.name);
        }
    }
}
