//! Prints the results of checks, one per line. A check that did not pass is followed by its problems and their fixes.

use std::fmt::Write;

use super::Page;

/// One check and its result.
pub struct ChecklistItem<'a> {
    /// `ok`, `note`, `warning` or `failure`. Any other value is shown as skipped.
    pub result: &'a str,
    pub question: &'a str,
    /// The detail to show for a check that passed.
    pub seen: &'a str,
    /// The problems, each with its fix.
    pub found: Vec<(&'a str, &'a str)>,
}

/// Prints each check on its own line, with a mark for its result.
pub fn ticks<'a>(ticks: impl IntoIterator<Item = ChecklistItem<'a>>) -> Page {
    let mut text = String::new();
    for tick in ticks {
        let mark = match tick.result {
            "ok" => "✓",
            "note" => "·",
            "warning" => "!",
            "failure" => "✗",
            _ => "-",
        };
        let seen = match tick.seen {
            "" => String::new(),
            seen => format!(": {seen}"),
        };
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{mark} {}{seen}", tick.question);
        for (what, fix) in tick.found {
            let _ = writeln!(text, "    {what}");
            if !fix.is_empty() {
                let _ = writeln!(text, "      fix: {fix}");
            }
        }
    }
    match text.trim_end() {
        "" => Page::default(),
        text => Page::sentences(text),
    }
}

/// Summarizes the results: "healthy", or the number of failures and warnings.
pub fn verdict<'a>(results: impl Iterator<Item = &'a str> + Clone) -> String {
    let count = |wanted| results.clone().filter(|result| *result == wanted).count();
    match (count("failure"), count("warning")) {
        (0, 0) => "healthy".to_owned(),
        (failures, 1) => format!("{failures} failed, 1 warning"),
        (failures, warnings) => format!("{failures} failed, {warnings} warnings"),
    }
}
