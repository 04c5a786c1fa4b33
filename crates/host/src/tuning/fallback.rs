//! Chooses which settings to revert when PostgreSQL does not start with them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Values;

/// If an error message contains one of these strings, the failure was not caused by a setting.
const UNRELATED: [&str; 5] = [
    "pre-existing shared memory block",
    "lock file",
    "could not create any",
    "could not create listen socket",
    "could not load server certificate",
];
/// If an error message contains one of these strings, the machine lacks a resource that a setting needs.
const SHORTAGES: [&str; 4] = ["memory", "semaphores", "could not access file", "could not load library"];
const NO_MESSAGE: &str = "PostgreSQL exited during startup without a message; see its log and the kernel log";

/// One attempt to start PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attempt {
    pub values: Values,
    /// The last good values that are still available as a fallback.
    last_good: Values,
    /// The settings that were reverted, each with PostgreSQL's error message. If PostgreSQL starts in this attempt,
    /// their new values are recorded as rejected.
    pub blamed: Values,
}

impl Attempt {
    pub(crate) fn first(accepted: &Values, last_good: &Values) -> Attempt {
        Attempt { values: accepted.clone(), last_good: last_good.clone(), blamed: Values::new() }
    }

    /// Returns the attempt to make after this attempt has failed with `output`. Uses the error message to narrow down
    /// the suspect settings, so that as few as possible are reverted. Returns `None` if no suspect is left, which
    /// means that the settings did not cause the failure.
    pub(crate) fn next(mut self, output: &str, restart_only: &BTreeSet<String>) -> Option<Attempt> {
        let message = error_message(output);
        let mentions = |parts: &[&str]| message.as_ref().is_some_and(|m| parts.iter().any(|p| m.contains(p)));
        if mentions(&UNRELATED) {
            return Some(self);
        }
        // Skip `HINT` lines. They name the settings that usually cause the error, which may not be at fault here.
        let errors = output.lines().filter(|line| !line.contains("HINT:"));
        let words =
            errors.flat_map(|line| line.split(|c: char| !c.is_ascii_alphanumeric() && !"_.".contains(c)));
        let named: BTreeSet<String> = words.map(str::to_ascii_lowercase).collect();
        let set: BTreeSet<String> = self.values.keys().cloned().collect();
        let names = self.values.keys().chain(self.last_good.keys());
        let changed = names.filter(|name| self.values.get(*name) != self.last_good.get(*name));
        let changed: BTreeSet<String> = changed.cloned().collect();
        let only_if = |holds: bool, names| if holds { names } else { BTreeSet::new() };
        let suspects = [
            &changed & &named,
            &changed & restart_only,
            only_if(message.is_some(), changed.clone()),
            // The last good values fail too: PostgreSQL was upgraded, or the machine now has fewer resources.
            &set & &named,
            only_if(mentions(&SHORTAGES), &set & restart_only),
        ];
        for name in suspects.into_iter().find(|names| !names.is_empty())? {
            if !changed.contains(&name) {
                self.last_good.remove(&name);
            }
            match self.last_good.get(&name) {
                Some(value) => self.values.insert(name.clone(), value.clone()),
                None => self.values.remove(&name),
            };
            let why = message.as_deref().unwrap_or(NO_MESSAGE);
            self.blamed.entry(name).or_insert_with(|| why.to_owned());
        }
        Some(self)
    }
}

/// Extracts the error and its details from the text that `postgres` wrote to stderr before it exited.
pub(crate) fn error_message(output: &str) -> Option<String> {
    fn after<'a>(line: &'a str, labels: &[&str]) -> Option<&'a str> {
        Some(labels.iter().find_map(|label| line.split_once(label))?.1)
    }
    let mut lines = output.lines();
    let error =
        lines.find_map(|line| line.strip_prefix("postgres: ").or(after(line, &["FATAL:  ", "PANIC:  "])))?;
    let is_sqlstate =
        |code: &str| code.len() == 5 && code.bytes().all(|b| b.is_ascii_digit() || b.is_ascii_uppercase());
    let error = error.split_once(": ").filter(|(code, _)| is_sqlstate(code)).map_or(error, |(_, rest)| rest);
    let details = lines.map_while(|line| after(line, &["DETAIL:  ", "HINT:  "]));
    Some(details.fold(error.to_owned(), |all, detail| format!("{}. {detail}", all.trim_end_matches('.'))))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_MEMORY: &str = "12:00 [1] FATAL:  XX000: could not map anonymous shared memory: Cannot allocate memory\n\
        12:00 [1] HINT:  Reduce shared_buffers or max_connections.\n12:00 [1] LOCATION:  CreateAnonymousSegment";

    fn values(text: &str) -> Values {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// The values of each attempt after the first, if all of them fail with `output`.
    fn fallbacks(accepted: &str, last_good: &str, output: &str) -> Vec<Values> {
        let restart_only = ["shared_buffers", "max_connections"].map(str::to_owned).into();
        let first = Attempt::first(&values(accepted), &values(last_good));
        let attempts =
            std::iter::successors(Some(first), |attempt| attempt.clone().next(output, &restart_only));
        attempts.skip(1).take(4).map(|attempt| attempt.values).collect()
    }

    #[test]
    fn the_likeliest_settings_are_reverted_first() {
        let (new, old) = ("shared_buffers=9 work_mem=2 min_wal_size=2", "shared_buffers=1");
        let wal = "FATAL:  22023: \"min_wal_size\" must be at least twice \"wal_segment_size\"";
        let unknown =
            "LOG:  unrecognized configuration parameter \"gone\"\nFATAL:  configuration file contains errors";
        let cases: [(&str, &str, &str, &[&str]); 6] = [
            (new, old, NO_MEMORY, &["shared_buffers=1 work_mem=2 min_wal_size=2", old, ""]),
            (new, old, wal, &["shared_buffers=9 work_mem=2", "shared_buffers=1 work_mem=2", old]),
            (new, old, "", &["shared_buffers=1 work_mem=2 min_wal_size=2"]),
            (new, old, "FATAL:  could not create any TCP/IP sockets", &[new; 4]),
            ("gone=1 shared_buffers=1", "gone=1 shared_buffers=1", unknown, &[old]),
            ("", "max_connections=20", NO_MEMORY, &["max_connections=20", ""]),
        ];
        for (accepted, last_good, output, expected) in cases {
            let expected: Vec<Values> = expected.iter().map(|text| values(text)).collect();
            assert_eq!(fallbacks(accepted, last_good, output), expected, "{output}");
        }
    }

    #[test]
    fn the_message_has_the_error_and_its_hint() {
        let expected = "could not map anonymous shared memory: Cannot allocate memory. Reduce shared_buffers or max_connections.";
        assert_eq!(error_message(NO_MEMORY).unwrap(), expected);
        assert_eq!(error_message("postgres: 10 is too many").unwrap(), "10 is too many");
        assert_eq!(error_message("LOG:  starting"), None);
    }
}
