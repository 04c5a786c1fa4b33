//! The error that explains why a migration folder or file is invalid.

use std::fmt;

const MESSAGE_CHARS_MAX: usize = 279;
const PATH_CHARS_MAX: usize = 100;
const OTHERS_MAX: usize = 10;

/// Displays as `FILE:LINE: what is wrong; what to do`, on one line of less than 280 characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    message: String,
    others: Vec<String>,
}

impl Error {
    /// Up to ten more problems that were found while reading the same folder or file.
    pub fn others(&self) -> &[String] {
        &self.others
    }

    pub(crate) fn new(path: &str, what: impl AsRef<str>, advice: impl AsRef<str>) -> Error {
        Error::located(tail(path), what.as_ref(), advice.as_ref())
    }

    pub(crate) fn at(path: &str, line: u32, what: impl AsRef<str>, advice: impl AsRef<str>) -> Error {
        Error::located(format!("{}:{line}", tail(path)), what.as_ref(), advice.as_ref())
    }

    /// Shortens the description if needed, so that the location and the advice always fit.
    fn located(location: String, what: &str, advice: &str) -> Error {
        let available =
            MESSAGE_CHARS_MAX.saturating_sub(location.chars().count() + advice.chars().count() + 4);
        let message = format!("{location}: {}; {advice}", abbreviate(what, available.max(40)));
        Error {
            message: abbreviate(&message, MESSAGE_CHARS_MAX).replace(char::is_control, " "),
            others: Vec::new(),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

/// Collects errors, so that several problems can be reported at once.
#[derive(Default)]
pub(crate) struct Problems(Option<Error>);

impl Problems {
    pub(crate) fn add(&mut self, error: Error) {
        match &mut self.0 {
            None => self.0 = Some(error),
            Some(first) => {
                first.others.push(error.message);
                first.others.extend(error.others);
                first.others.truncate(OTHERS_MAX);
            }
        }
    }

    pub(crate) fn keep<T>(&mut self, result: Result<T, Error>) -> Option<T> {
        result.map_err(|error| self.add(error)).ok()
    }

    pub(crate) fn finish(self) -> Result<(), Error> {
        self.0.map_or(Ok(()), Err)
    }
}

/// Shortens a text to at most `max` characters, including the ellipsis that marks the cut.
pub(crate) fn abbreviate(text: &str, max: usize) -> String {
    if text.chars().nth(max).is_none() {
        return text.to_owned();
    }
    text.chars().take(max - 3).chain("...".chars()).collect()
}

fn tail(path: &str) -> String {
    match path.chars().count().checked_sub(PATH_CHARS_MAX) {
        None | Some(0) => path.to_owned(),
        Some(extra) => "...".chars().chain(path.chars().skip(extra + 3)).collect(),
    }
}
