//! Finds out which tables of a live database were written between two moments.
//!
//! The evidence is in the rows. PostgreSQL's statistics lag behind, and its WAL position and transaction ids also move
//! for the server's other databases.

use std::collections::{BTreeMap, BTreeSet};

use crate::pg_dump;

const SCRIPT: &str = include_str!("writes.sql");
/// The state of a table that an open transaction has written.
const WRITING: &str = "writing";
/// The state of an unlogged table on a standby.
const UNREADABLE: &str = "unreadable";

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
}
