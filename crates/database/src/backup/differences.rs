//! Collects the differences between a loaded database and its source, and the objects that were not checked.

use std::collections::BTreeSet;

use reeve_domain::backup::restore::differences::{Accept, KEPT_MAX, RESTORE_DIFFERS};

use crate::error::Error;

/// Limits the list in an error message, because an operation's record stores only 2,000 bytes of its error.
const LISTED_BYTES_MAX: usize = 1_500;
const LINE_CHARS_MAX: usize = 300;

#[derive(Default)]
pub struct Differences {
    all: Lines,
    /// The differences in rows and large objects.
    of_rows: Lines,
    pub unchecked: Vec<String>,
    /// Whether the rows were masked. If so, the masking rules are the likely cause of any difference.
    pub is_masked: bool,
    /// Whether the restore refreshes materialized views, because it cannot write the backup's rows into them. A
    /// refreshed view may differ from the backup simply because the source's view was stale. Such a view is listed in
    /// `refreshed`, and does not fail the restore.
    pub refreshes_views: bool,
    pub refreshed: Vec<String>,
}

/// One line for each object. Only an object's first difference is kept, because its later differences are consequences
/// of the first.
#[derive(Default)]
struct Lines {
    lines: Vec<String>,
    /// For each of `lines`, the normalised name of its object.
    objects: Vec<String>,
    named: BTreeSet<String>,
}

impl Differences {
    /// Adds a difference that changes no row. `object` is a kind and a name, such as `table public.visit`.
    pub fn add(&mut self, object: &str, what: impl std::fmt::Display) {
        self.all.add(object, &what);
    }

    /// Adds a difference in data: rows or large objects that differ or are missing.
    pub fn add_rows(&mut self, object: &str, what: impl std::fmt::Display) {
        self.all.add(object, &what);
        self.of_rows.add(object, &what);
    }

    pub fn append(&mut self, other: Differences) {
        self.unchecked.extend(other.unchecked);
        self.all.append(other.all);
        self.of_rows.append(other.of_rows);
    }

    pub fn all(&self) -> &[String] {
        &self.all.lines
    }

    /// The differences that `accept` does not allow.
    pub fn refused(&self, accept: Accept) -> &[String] {
        match (accept.allows_definitions(), accept.allows_rows()) {
            (false, _) => &self.all.lines,
            (true, false) => &self.of_rows.lines,
            (true, true) => &[],
        }
    }

    /// The flag that accepts all of these differences.
    pub fn flag(&self) -> &'static str {
        if self.of_rows.lines.is_empty() { "--accept-differences" } else { "--accept-row-differences" }
    }

    /// Fails if there are differences that `accept` does not allow. Returns the lines to store in the operation.
    pub fn check(&self, accept: Accept) -> Result<Vec<String>, Error> {
        let (refused, flag) = (self.refused(accept), self.flag());
        if refused.is_empty() {
            return Ok(self.all().iter().take(KEPT_MAX).cloned().collect());
        }
        let advice = if self.is_masked {
            format!(
                "Masked values may break a constraint or fit no partition: change the masking rules of the \
                 columns that `reeve mask check TENANT RULES` lists as not checked. With {flag}, anything that \
                 could not be loaded is left out"
            )
        } else if self.of_rows.lines.is_empty() {
            format!(
                "To continue with these differences, repeat the command with {flag}. The rows must still match"
            )
        } else {
            format!(
                "To get everything else, repeat the command with {flag}. That leaves out the tables and rows that \
                 could not be loaded, so correct them in the source first if you can"
            )
        };
        let message = format!(
            "the loaded database differs from its source, and was discarded: {}. {advice}",
            list(refused, LISTED_BYTES_MAX)
        );
        Err(Error::permanent(RESTORE_DIFFERS, message))
    }
}

impl Lines {
    fn add(&mut self, object: &str, what: &dyn std::fmt::Display) {
        let line = format!("{object} {what}");
        self.push(key(object), line.chars().filter(|c| !c.is_control()).take(LINE_CHARS_MAX).collect());
    }

    fn append(&mut self, other: Lines) {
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
}

/// Joins as many lines as fit in `bytes_max`, but at least one. If lines were left out, the result ends with their
/// count.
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

/// Normalises a name for comparison. Quotes are removed, because PostgreSQL versions differ in which keywords they
/// quote. Spaces after commas are removed, because `pg_dump` and the server format a function's arguments differently.
pub(crate) fn key(name: &str) -> String {
    name.replace('"', "").replace(", ", ",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_listed_once_and_a_long_list_is_shortened() {
        let mut differences = Differences::default();
        assert_eq!(differences.check(Accept::Nothing), Ok(Vec::new()));
        differences.add("table public.json", "could not be created");
        differences.add("table public.\"json\"", "is missing");
        assert_eq!(
            differences.check(Accept::Definitions).unwrap(),
            ["table public.json could not be created"]
        );
        (0..500).for_each(|number| differences.add(&format!("view v{number}"), "is missing"));
        assert_eq!(differences.check(Accept::Definitions).unwrap().len(), KEPT_MAX);
        let error = differences.check(Accept::Nothing).unwrap_err();
        let message = error.to_string();
        assert_eq!(error.code(), RESTORE_DIFFERS);
        assert!(message.len() < 2_000 && message.contains(" more. To continue"), "{message}");
        differences.is_masked = true;
        let message = differences.check(Accept::Nothing).unwrap_err().to_string();
        assert!(message.len() < 2_000 && message.contains("change the masking rules"), "{message}");
    }

    #[test]
    fn row_differences_are_refused_when_only_definition_differences_are_accepted() {
        let (mut differences, mut later) = (Differences::default(), Differences::default());
        differences.add("extension postgis", "could not be created");
        differences.add("table place", "could not be created");
        assert_eq!(differences.flag(), "--accept-differences");
        // The table is already listed, but its lost rows must still count.
        later.add_rows("table place", "lacks 3 of its rows");
        differences.append(later);
        assert_eq!(differences.refused(Accept::Definitions), ["table place lacks 3 of its rows"]);
        for accept in [Accept::Nothing, Accept::Definitions] {
            let message = differences.check(accept).unwrap_err().to_string();
            assert!(message.contains("--accept-row-differences"), "{message}");
        }
        assert_eq!(differences.check(Accept::Everything).unwrap().len(), 2);
    }
}
