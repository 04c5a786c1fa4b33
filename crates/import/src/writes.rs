//! Finds out which tables of a live database were written between two moments.
//!
//! The evidence is in the rows. PostgreSQL's statistics lag behind, and its WAL position and transaction ids also move
//! for the server's other databases.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::digest;

use crate::pg_dump;

const SCRIPT: &str = include_str!("writes.sql");
/// The state of a table that an open transaction has written.
const WRITING: &str = "writing";
/// The state of an unlogged table on a standby.
const UNREADABLE: &str = "unreadable";
/// The hex digits that a fingerprint has for its tables' hashes. The whole fingerprint must fit in a tenant's label.
const TABLE_DIGITS: usize = 220;

/// How a database differs from its fingerprint.
#[derive(Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// These tables were written.
    Written(Vec<&'a String>),
    /// At least one of these tables was written.
    WrittenAmong(Vec<&'a String>),
    /// A table was created, dropped or renamed.
    OtherTables,
}

/// A text for each table, which changes whenever the table's rows do. The large objects count as one table.
pub struct TableStates(BTreeMap<String, String>);

impl TableStates {
    /// Scans every table. Returns `None` if `psql` is missing, cannot log in, or fails. This function blocks.
    pub fn read(url: &str) -> Option<TableStates> {
        pg_dump::script(url, SCRIPT).map(|output| TableStates::parse(&output))
    }

    fn parse(output: &str) -> TableStates {
        let rows = output.lines().filter_map(|line| line.split_once('|'));
        TableStates(
            rows.map(|(state, table)| (table.replace(char::is_control, "?"), state.to_owned())).collect(),
        )
    }

    /// The unlogged tables, if the server is a standby. `pg_dump` leaves out their rows there, without a message.
    pub fn unreadable(&self) -> Vec<&String> {
        self.0.iter().filter(|(_, state)| *state == UNREADABLE).map(|(table, _)| table).collect()
    }

    /// The tables that were written, created or dropped since `earlier`, or that are being written now.
    pub fn written_since<'a>(&'a self, earlier: &'a TableStates) -> BTreeSet<&'a String> {
        let is_written = |table: &&String| {
            let state = self.0.get(*table);
            state != earlier.0.get(*table) || state.is_some_and(|state| state == WRITING)
        };
        self.0.keys().chain(earlier.0.keys()).filter(is_written).collect()
    }

    /// A short text for [`TableStates::change_since`]: `ALL-NAMES-TABLES`. The hash `ALL` shows whether anything has
    /// changed, and the shorter hashes show where. Tenants store this text, so its format must not change.
    pub fn fingerprint(&self) -> String {
        let lines: Vec<String> = self.0.iter().map(|(table, state)| format!("{state}|{table}\n")).collect();
        let names: Vec<&str> = self.0.keys().map(String::as_str).collect();
        let (tables, digits) = self.layout();
        let parts: String = lines.chunks(tables).map(|part| hash(&part.concat(), digits)).collect();
        format!("{}-{}-{parts}", hash(&lines.concat(), 16), hash(&names.join("\n"), 8))
    }

    /// Returns `None` if no table was written since the fingerprint was taken.
    pub fn change_since(&self, fingerprint: &str) -> Option<Change<'_>> {
        let own = self.fingerprint();
        if own == fingerprint {
            return None;
        }
        let (now, earlier): (Vec<&str>, Vec<&str>) =
            (own.split('-').collect(), fingerprint.split('-').collect());
        if earlier.len() != now.len() || earlier[1] != now[1] {
            return Some(Change::OtherTables);
        }
        let (tables, digits) = self.layout();
        let differs = |at: usize| {
            let start = at / tables * digits;
            now[2].get(start..start + digits) != earlier[2].get(start..start + digits)
        };
        let found: Vec<&String> =
            self.0.keys().enumerate().filter(|(at, _)| differs(*at)).map(|(_, table)| table).collect();
        Some(match (found.is_empty(), tables) {
            // A short hash can stay the same by chance.
            (true, _) => Change::WrittenAmong(self.0.keys().collect()),
            (false, 1) => Change::Written(found),
            (false, _) => Change::WrittenAmong(found),
        })
    }

    /// How many tables share one hash in the fingerprint, and how many digits that hash has.
    fn layout(&self) -> (usize, usize) {
        let count = self.0.len().max(1);
        let digits = (TABLE_DIGITS / count).clamp(2, 4);
        (count.div_ceil(TABLE_DIGITS / digits), digits)
    }
}

fn hash(text: &str, digits: usize) -> String {
    let mut hex = digest::hex(&digest::of_bytes(&[text.as_bytes()]));
    hex.truncate(digits);
    hex
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_counts_as_written_if_it_differs_or_has_an_open_write() {
        let earlier =
            TableStates::parse("1 7|same|x\n1 7|updated\nwriting|open\n0 |dropped\nunreadable|cache\n");
        let later = TableStates::parse("unreadable|cache\n0 |new\n1 8|updated\nwriting|open\n1 7|same|x\n");
        assert_eq!(Vec::from_iter(later.written_since(&earlier)), ["dropped", "new", "open", "updated"]);
        assert_eq!(later.unreadable(), ["cache"]);
    }

    #[test]
    fn a_fingerprint_fits_in_a_label_and_names_the_written_tables() {
        let states = |count: usize, state: &str| {
            let line = |at: usize| format!("{}|t{at:04}", if at == 1 { state } else { "1 7" });
            TableStates::parse(&(0..count).map(line).collect::<Vec<_>>().join("\n"))
        };
        for count in [0, 3, 55, 73, 110, 111, 5000] {
            let same = states(count, "1 7");
            assert!(same.fingerprint().len() <= 255, "{count}");
            assert_eq!(same.change_since(&same.fingerprint()), None);
        }
        assert_eq!(states(3, "1 7").fingerprint(), "ace8d3a25b86a561-0f517c51-a7bdd3b75c71");
        let (first, second) = ("t0000".to_owned(), "t0001".to_owned());
        for (earlier, count, expected) in [
            (3, 3, Change::Written(vec![&second])),
            (110, 110, Change::Written(vec![&second])),
            (200, 200, Change::WrittenAmong(vec![&first, &second])),
            (3, 4, Change::OtherTables),
        ] {
            let (fingerprint, later) = (states(earlier, "1 7").fingerprint(), states(count, "2 9"));
            assert_eq!(later.change_since(&fingerprint), Some(expected));
        }
    }
}
