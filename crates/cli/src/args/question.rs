//! Asks a person at a terminal. Scripts are never asked, so that they keep working.

use std::io::{self, BufRead, IsTerminal, Write};

use crate::output::printable_lines;

/// Whether a person can read a question and answer it.
pub fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// The answer, in lower case. It is empty if reading fails, and callers treat that as "no".
pub fn ask(question: &str) -> String {
    let question = printable_lines(question);
    let mut line = String::new();
    if write!(io::stderr().lock(), "{question} ").is_err() || io::stdin().lock().read_line(&mut line).is_err()
    {
        return String::new();
    }
    line.trim().to_lowercase()
}
