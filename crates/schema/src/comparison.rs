//! Compares a migration tool's history table with the versions that Reeve's ledger lists.
//!
//! Unlike [`applied`], which has only the table to go by, this accepts rows that the channel lacks.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest, Sha384};

use crate::applied::{self, Row, number};
use crate::squash::{Baseline, flyway_baseline};
use crate::version_number::natural_key;
use crate::{Layout, Migration, flyway, history, number_conflicts};

const SHA256_HEX_CHARS: usize = 64;

/// How the history table and the ledger disagree about a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Only the history lists it.
    Found,
    /// Only the history lists it, with another name or checksum than the channel's file has.
    OtherFile,
    /// The history has it as failed or unfinished.
    Failed,
    /// Only the ledger lists it, and the tool cannot have rolled it back.
    Unlisted,
    /// Only the ledger lists it, and the tool may have rolled it back.
    RolledBack,
}

#[derive(Debug, Default)]
pub struct Comparison {
    /// By the version's number in the channel.
    pub differences: BTreeMap<u32, Difference>,
    /// A dirty version of golang-migrate that the channel lacks, fit for a message. The next file would overwrite that
    /// row. Other tools' rows stay, and count once their file is pushed.
    pub other_failure: Option<String>,
    /// The versions that the history would still list after Reeve has rolled them back.
    pub irreversible: BTreeSet<u32>,
}

/// A version of the history that is compared.
struct Entry<'a> {
    number: u32,
    file: Cow<'a, Migration>,
    key: String,
    /// The last row with this key.
    row: Option<&'a Row>,
}

impl Entry<'_> {
    fn state(&self) -> &str {
        self.row.map_or("", |row| row.state.as_str())
    }
}

/// Compares the `rows` of the history in `schema`, or of the main history, with the versions in the `ledger`.
pub fn compare(
    layout: Layout,
    schema: Option<&String>,
    rows: &[Row],
    versions: &[Migration],
    baseline: Option<&Baseline>,
    ledger: &BTreeSet<u32>,
) -> Comparison {
    let own = (1u32..).zip(versions).filter(|(_, file)| file.history.as_ref() == schema);
    let files: Vec<_> = own.map(|(number, file)| (number, file.in_its_history())).collect();
    let rows: Vec<Row> = match layout {
        Layout::Drizzle => {
            let all = files.iter().map(|(_, file)| &**file).chain(baseline.map(|one| &one.migration));
            applied::by_drizzle_names(rows, all)
        }
        _ => rows.iter().filter(|row| row.state != "repeatable").cloned().collect(),
    };
    // For Flyway, `1.0` and `01` are the same version.
    let identity = |key: &str| match layout {
        Layout::Flyway => (Some(number(key)), String::new()),
        _ => (None, key.to_owned()),
    };
    let mut last: BTreeMap<_, &Row> = rows.iter().map(|row| (identity(&row.key), row)).collect();
    let mut entries = Vec::new();
    for (number, file) in files {
        let Some(key) = history::key(layout, &file) else { continue };
        let key = if layout == Layout::Drizzle { file.name.clone() } else { key };
        entries.push(Entry { number, row: last.remove(&identity(&key)), file, key });
    }

    let marks = rows.iter().filter(|row| row.state == "baseline" || row.state == "failed").collect();
    let sides = Sides { layout, marks, entries: &entries, baseline, ledger };
    let differences = entries.iter().filter_map(|entry| Some((entry.number, sides.difference(entry)?)));
    let irreversible = sides.known().filter(|entry| sides.is_irreversible(entry));
    Comparison {
        differences: differences.collect(),
        other_failure: last
            .values()
            .find(|row| layout == Layout::GolangMigrate && row.state == "failed")
            .map(|row| applied::names([&row.key])),
        irreversible: irreversible.map(|entry| entry.number).collect(),
    }
}

struct Sides<'a> {
    layout: Layout,
    /// The rows that may stand for several versions.
    marks: Vec<&'a Row>,
    entries: &'a [Entry<'a>],
    baseline: Option<&'a Baseline>,
    ledger: &'a BTreeSet<u32>,
}

impl<'a> Sides<'a> {
    fn difference(&self, entry: &Entry<'_>) -> Option<Difference> {
        let is_listed = self.is_listed(entry);
        match (entry.state(), self.ledger.contains(&entry.number)) {
            ("failed", _) => Some(Difference::Failed),
            ("undone", true) => Some(Difference::RolledBack),
            ("undone" | "deleted", _) => None,
            (_, true) if is_listed || self.needs_no_row(entry) => None,
            (_, true) if self.is_followed(entry) => Some(Difference::Unlisted),
            (_, true) => Some(Difference::RolledBack),
            _ if is_listed && entry.row.is_some_and(|row| is_other_file(self.layout, row, &entry.file)) => {
                Some(Difference::OtherFile)
            }
            _ => (is_listed || !self.implying_rows(entry).is_empty()).then_some(Difference::Found),
        }
    }

    /// Whether the version has a row of its own. Atlas's first row is such a row, and also a baseline.
    fn is_listed(&self, entry: &Entry<'_>) -> bool {
        entry.state() == "applied" || (self.layout == Layout::Atlas && entry.state() == "baseline")
    }

    /// Whether a row stands for all versions up to its own, and the version is one of them.
    fn covers(&self, row: &Row, entry: &Entry<'_>) -> bool {
        match (self.layout, row.state.as_str()) {
            (Layout::Atlas, "baseline") => entry.key <= row.key,
            (_, "baseline") | (Layout::GolangMigrate, "failed") => number(&entry.key) <= number(&row.key),
            _ => false,
        }
    }

    /// Whether the history is complete although it has no row for a version of the ledger.
    fn needs_no_row(&self, entry: &Entry<'_>) -> bool {
        self.layout == Layout::Hasura
            || self.baseline.is_some_and(|baseline| baseline.versions.contains(&entry.number))
            || (self.layout == Layout::Flyway && flyway_baseline(&entry.file.name).is_some())
            || self.marks.iter().any(|row| self.covers(row, entry))
    }

    /// Whether both records list a later version, by the channel's order and by the tool's. A tool rolls back from the
    /// end.
    fn is_followed(&self, entry: &Entry<'_>) -> bool {
        let listed = || self.known().filter(|other| self.is_listed(other));
        listed().any(|other| other.number > entry.number)
            && listed().any(|other| natural_key(&other.key) > natural_key(&entry.key))
    }

    /// The rows that show a version as applied by covering it. That holds only beyond the ledger's other versions: a
    /// file that was merged late has a lower number than the row, and has not run. Neither does it hold for a baseline
    /// file that the ledger knows of.
    fn implying_rows(&self, entry: &Entry<'_>) -> Vec<&Row> {
        let implies = |row: &&Row| {
            let is_file = || {
                self.layout == Layout::Atlas
                    || number_conflicts::flyway_script(row)
                        .is_some_and(|name| name.prefix == flyway::Prefix::Baseline)
            };
            self.covers(row, entry)
                && (self.ledger.is_empty() || !is_file())
                && self.known().rev().all(|other| number(&other.key) <= number(&entry.key))
        };
        self.marks.iter().copied().filter(implies).collect()
    }

    fn is_irreversible(&self, entry: &Entry<'_>) -> bool {
        match self.layout {
            Layout::Hasura => self.is_listed(entry),
            _ => self.implying_rows(entry).iter().any(|row| row.key != entry.key),
        }
    }

    fn known(&self) -> impl DoubleEndedIterator<Item = &'a Entry<'a>> {
        self.entries.iter().filter(move |entry| self.ledger.contains(&entry.number))
    }
}

/// Whether a row records another migration than `file`, or a text that the file has never had.
fn is_other_file(layout: Layout, row: &Row, file: &Migration) -> bool {
    let has_text = match layout {
        // Early releases of Prisma left zeros out of the checksum.
        Layout::Prisma | Layout::Drizzle => {
            row.checksum.len() != SHA256_HEX_CHARS
                || file.file.matches(&row.checksum)
                || file.former_checksums.contains(&row.checksum)
        }
        Layout::Flyway => row.checksum == flyway::checksum(&file.file).to_string(),
        Layout::Sqlx => row.checksum == hex::encode(Sha384::digest(&file.file.bytes)),
        _ => true,
    };
    !(has_text || row.checksum.is_empty()) || number_conflicts::other_name(layout, row, file).is_some()
}
