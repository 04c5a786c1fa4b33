//! Collects the differences between a loaded database and its source, and the objects that were not checked.

use std::collections::BTreeSet;

use reeve_domain::backup::restore::differences::{KEPT_MAX, RESTORE_DIFFERS};

use crate::error::Error;

/// Limits the list in an error message, because an operation's record stores only 2,000 bytes of its error.
const LISTED_BYTES_MAX: usize = 1_500;
const LINE_CHARS_MAX: usize = 300;

#[derive(Default)]
pub struct Differences {
    lines: Vec<String>,
    /// For each of `lines`, the normalised name of its object.
    objects: Vec<String>,
    named: BTreeSet<String>,
    pub unchecked: Vec<String>,
    /// Whether the rows were masked. If so, the masking rules are the likely cause of any difference.
    pub is_masked: bool,
    /// Whether the restore refreshes materialized views, because it cannot write the backup's rows into them. A
    /// refreshed view may differ from the backup simply because the source's view was stale. Such a view is listed in
    /// `refreshed`, and does not fail the restore.
    pub refreshes_views: bool,
    pub refreshed: Vec<String>,
}

impl Differences {
    /// Adds a difference. `object` is a kind and a name, such as `table public.visit`. Only an object's first
    /// difference is kept, because it is the cause of the others.
    pub fn add(&mut self, object: &str, what: impl std::fmt::Display) {
        let line = format!("{object} {what}");
        self.push(key(object), line.chars().filter(|c| !c.is_control()).take(LINE_CHARS_MAX).collect());
    }

    pub fn append(&mut self, other: Differences) {
        self.unchecked.extend(other.unchecked);
        for (object, line) in other.objects.into_iter().zip(other.lines) {
            self.push(object, line);
        }
    }

    fn push(&mut self, object: String, line: String) {
        if self.named.insert(object.clone()) {
            self.objects.push(object);
            self.lines.push(line);
        }
    }

    pub fn all(&self) -> &[String] {
        &self.lines
    }

    /// Fails if there are differences and they are not accepted. Returns the lines to store in the operation.
    pub fn check(&self, are_accepted: bool) -> Result<Vec<String>, Error> {
        if are_accepted || self.lines.is_empty() {
            return Ok(self.lines.iter().take(KEPT_MAX).cloned().collect());
        }
        let advice = match self.is_masked {
            true => {
                "Masked values may break a constraint or fit no partition: change the masking rules of the \
                     columns that `reeve mask check TENANT RULES` names as not checked. With --accept-differences, \
                     anything that could not be loaded is left out"
            }
            false => {
                "To get everything else, repeat the command with --accept-differences. That leaves out the tables \
                      and rows that could not be loaded, so correct them in the source first if you can"
            }
        };
        let message = format!(
            "the loaded database differs from its source, and was discarded: {}. {advice}",
            list(&self.lines, LISTED_BYTES_MAX)
        );
        Err(Error::permanent(RESTORE_DIFFERS, message))
    }
}

/// Joins as many lines as fit in `bytes_max`, but at least one. Ends with the number of lines that were left out.
pub fn list(lines: &[String], bytes_max: usize) -> String {
    let mut bytes = 0;
    let fitting = lines.iter().take_while(|line| {
        bytes += line.len() + 2;
        bytes <= bytes_max
    });
    let (shown, rest) = lines.split_at(fitting.count().max(1).min(lines.len()));
    match rest.len() {
        0 => shown.join("; "),
        more => format!("{}; and {more} more", shown.join("; ")),
    }
}

/// Normalises a name for comparison. PostgreSQL versions quote different keywords, and `pg_dump` spaces a function's
/// arguments differently.
pub(crate) fn key(name: &str) -> String {
    name.replace('"', "").replace(", ", ",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_listed_once_and_a_long_list_is_shortened() {
        let mut differences = Differences::default();
        assert_eq!(differences.check(false), Ok(Vec::new()));
        differences.add("table public.json", "could not be created");
        differences.add("table public.\"json\"", "is missing");
        assert_eq!(differences.check(true).unwrap(), ["table public.json could not be created"]);
        (0..500).for_each(|number| differences.add(&format!("view v{number}"), "is missing"));
        assert_eq!(differences.check(true).unwrap().len(), KEPT_MAX);
        let error = differences.check(false).unwrap_err();
        let message = error.to_string();
        assert_eq!(error.code(), RESTORE_DIFFERS);
        assert!(message.len() < 2_000 && message.contains(" more. To get"), "{message}");
        differences.is_masked = true;
        let message = differences.check(false).unwrap_err().to_string();
        assert!(message.len() < 2_000 && message.contains("change the masking rules"), "{message}");
    }
}
