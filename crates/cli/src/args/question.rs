//! Prompts the user at a terminal. A script is never prompted, because it could not answer.

use std::io::{self, BufRead, IsTerminal, Write};

use crate::output::printable_lines;

/// Whether a person can read a question and answer it.
pub fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Prints `question` and returns the answer in lower case. If reading fails, returns an empty string, which callers
/// treat as "no".
pub fn ask(question: &str) -> String {
    let question = printable_lines(question);
    let mut line = String::new();
    if write!(io::stderr().lock(), "{question} ").is_err() || io::stdin().lock().read_line(&mut line).is_err()
    {
        return String::new();
    }
    line.trim().to_lowercase()
}
