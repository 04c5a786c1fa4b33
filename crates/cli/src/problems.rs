//! Collects the problems in an input file, so that one run reports all of them.

use std::fmt::Display;

use crate::failure::Failure;

/// At most this many messages are printed.
const MESSAGES_MAX: usize = 50;
const POSITIONS_MAX: usize = 5;

/// `P` is a position in the input.
#[derive(Debug)]
pub(crate) struct Problems<P> {
    mistakes: Vec<(P, String)>,
    skipped: Vec<String>,
}

impl<P> Default for Problems<P> {
    fn default() -> Problems<P> {
        Problems { mistakes: Vec::new(), skipped: Vec::new() }
    }
}

impl<P: Ord + Display> Problems<P> {
    pub fn add(&mut self, position: P, message: impl Into<String>) {
        self.mistakes.push((position, message.into()));
    }

    /// Records a part of the file that is left out without being a mistake.
    pub fn skip(&mut self, message: String) {
        if !self.skipped.contains(&message) && self.skipped.len() < MESSAGES_MAX {
            self.skipped.push(message);
        }
    }

    pub fn skipped(&self) -> &[String] {
        &self.skipped
    }

    pub fn count(&self) -> usize {
        self.mistakes.len()
    }

    /// One line per message, in the order of the file. Rows with the same mistake share a line.
    fn lines(mut self) -> Vec<String> {
        self.mistakes.sort_by(|(one, _), (other, _)| one.cmp(other));
        let mut messages: Vec<(String, Vec<String>)> = Vec::new();
        let mut more = 0;
        for (position, message) in self.mistakes {
            match messages.iter().position(|(known, _)| *known == message) {
                Some(at) => messages[at].1.push(position.to_string()),
                None if messages.len() < MESSAGES_MAX => messages.push((message, vec![position.to_string()])),
                None => more += 1,
            }
        }
        let line =
            |(message, positions): (String, Vec<String>)| match positions.split_at_checked(POSITIONS_MAX) {
                Some((named, others @ [_, ..])) => {
                    format!("{} and {} more: {message}", named.join(", "), others.len())
                }
                _ => format!("{}: {message}", positions.join(", ")),
            };
        let more = (more > 0).then(|| format!("and {more} more"));
        messages.into_iter().map(line).chain(more).collect()
    }

    /// Fails if there are any problems.
    pub fn refuse(self, file: &str) -> Result<(), Failure> {
        let count = match self.count() {
            0 => return Ok(()),
            1 => "1 problem".to_owned(),
            count => format!("{count} problems"),
        };
        let what = format!("{file} has {count}; nothing was changed\n  {}", self.lines().join("\n  "));
        Err(Failure::usage(what, "").fix("correct the file and run the command again"))
    }
}
