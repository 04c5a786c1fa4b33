//! Reads a dump's migration history before its other rows, so that the agent can check the history before loading the
//! rest.

use std::collections::BTreeMap;
use std::io;

use reeve_schema::{Layout, applied};

use super::toc::Entry;
use super::writer::Writer;
use super::{Dump, Rows, archive, input, plain};

impl Dump {
    /// Reads the rows of the migration history before all other rows. `table` is the name of the channel's history
    /// table. The name is needed only if it differs from the migration tool's default.
    ///
    /// A custom archive is read as a stream, which cannot be rewound. Its history is therefore read from a second
    /// dump, which the callback `again` opens. The callback receives the schema and name of each history table, and
    /// the second dump must contain at least those tables. If the callback returns `None`, the history is not read in
    /// advance.
    pub(super) fn read_history(
        &mut self,
        table: &str,
        again: impl FnOnce(Vec<(&str, &str)>) -> io::Result<Option<Dump>>,
    ) -> io::Result<()> {
        let tables = history_entries(&self.entries, table);
        if tables.is_empty() {
            return Ok(());
        }
        let mut nowhere = io::sink();
        let mut writer = Writer::new(&mut nowhere);
        writer.set_aside(tables.iter().map(|entry| entry.id));
        match &self.rows {
            Rows::Plain(file, encoding) => {
                drop(plain::convert(input::reopen(file)?, *encoding, &mut writer)?)
            }
            Rows::Files(toc, files) => archive::copy_files(toc, &tables, files, &mut writer)?,
            Rows::Custom(..) => {
                let names = tables.iter().map(|entry| (entry.schema.as_str(), entry.name.as_str()));
                if let Some(other) = again(names.collect())? {
                    self.history = rows_of_namesakes(&tables, other)?;
                }
                return Ok(());
            }
        }
        self.history = writer.finish()?;
        Ok(())
    }
}

/// Reads the rows of `tables` from a second archive of the same database. The result is keyed by the entry ids in
/// `tables`.
fn rows_of_namesakes(tables: &[Entry], other: Dump) -> io::Result<BTreeMap<i64, Vec<u8>>> {
    let Rows::Custom(toc, reader) = other.rows else {
        return Ok(BTreeMap::new());
    };
    let is_wanted = |entry: &&Entry| entry.has_data && tables.iter().any(|ours| ours.name == entry.name);
    let theirs: Vec<&Entry> = other.entries.iter().filter(is_wanted).collect();
    let mut nowhere = io::sink();
    let mut writer = Writer::new(&mut nowhere);
    writer.set_aside(theirs.iter().map(|entry| entry.id));
    archive::copy_custom(&toc, &other.entries, reader, &mut writer)?;
    let mut rows = writer.finish()?;
    let find = |ours: &Entry| {
        let namesake =
            theirs.iter().find(|entry| (&entry.schema, &entry.name) == (&ours.schema, &ours.name))?;
        Some((ours.id, rows.remove(&namesake.id)?))
    };
    Ok(tables.iter().filter_map(find).collect())
}

/// The names that a history table may have. `table` is the name that the channel configures.
pub(crate) fn history_names(table: &str) -> Vec<&str> {
    let defaults = Layout::ALL.into_iter().filter_map(Layout::history_table);
    let mut names: Vec<&str> = defaults.collect();
    names.extend([applied::LEDGER_TABLE, applied::HASURA_TABLE.1, table]);
    names
}

pub(super) fn history_entries(entries: &[Entry], table: &str) -> Vec<Entry> {
    let names = history_names(table);
    let is_history =
        |entry: &&Entry| entry.kind == "TABLE DATA" && entry.has_data && names.contains(&entry.name.as_str());
    entries.iter().filter(is_history).cloned().collect()
}
