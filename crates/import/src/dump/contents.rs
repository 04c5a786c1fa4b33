//! Hashes the rows and large objects in a tenant's export, so that they can be compared with the import's source.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, BufRead, Read};

use super::toc::Entry;
use super::{Dump, Rows, archive, history_names, invalid, names};

/// Large objects are hashed in pieces of this size. The last piece is shorter, and may be empty.
pub(crate) const PIECE_BYTES: usize = 1 << 20;
const OWN_SCHEMAS: [&str; 2] = ["_reeve", "_reeve_agent"];

/// A table's schema and name.
pub type TableName = (String, String);
/// The columns of the source's tables.
pub type Columns = BTreeMap<TableName, Vec<String>>;

/// The hashes of a tenant's data. They are valid only within this process.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Contents {
    pub(crate) tables: BTreeMap<TableName, TableRows>,
    /// The source's tables that the tenant lacks.
    pub(crate) missing: BTreeSet<TableName>,
    pub(crate) large_objects: Sum,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct TableRows {
    /// The columns that the source has too. `sum` covers only these.
    pub(crate) shared: Vec<String>,
    pub(crate) sum: Sum,
    /// The other columns, if they are not null in every row.
    pub(crate) filled: BTreeSet<String>,
}

/// A hash that does not depend on the order of its items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sum {
    count: u64,
    hashes: u64,
}

impl Sum {
    /// Adds a row in `COPY`'s text format, without its line feed.
    pub(crate) fn add_row(&mut self, row: &[u8]) {
        self.add(row);
    }

    pub(crate) fn add_piece(&mut self, large_object: u32, offset: i64, piece: &[u8]) {
        self.add((large_object, offset, piece));
    }

    fn add(&mut self, item: impl Hash) {
        let mut hasher = DefaultHasher::new();
        item.hash(&mut hasher);
        self.count += 1;
        self.hashes = self.hashes.wrapping_add(hasher.finish());
    }
}

impl Contents {
    /// Reads an export. Reeve's own tables and the migration history are left out, because a migration changes them.
    pub fn read(export: Box<dyn Read + Send>, source: &Columns, history_table: &str) -> io::Result<Contents> {
        let Dump { entries, rows: Rows::Custom(toc, reader), .. } = Dump::of_stream(export, None)? else {
            return Err(invalid("the export is not a custom archive"));
        };
        let (mut contents, histories) = (Contents::default(), history_names(history_table));
        let is_compared = |(schema, table): &TableName| {
            !OWN_SCHEMAS.contains(&schema.as_str()) && !histories.contains(&table.as_str())
        };
        archive::read_custom(&toc, &entries, reader, &mut |entry, large_object, data| {
            if let Some(id) = large_object {
                return hash_large_object(id, data, &mut contents.large_objects);
            }
            let name = (entry.schema.clone(), entry.name.clone());
            if is_compared(&name) {
                let rows = hash_rows(entry, source.get(&name).map(Vec::as_slice).unwrap_or_default(), data)?;
                contents.tables.insert(name, rows);
            }
            Ok(())
        })?;
        let missing = source.keys().filter(|name| is_compared(name) && !contents.tables.contains_key(*name));
        contents.missing = missing.cloned().collect();
        Ok(contents)
    }
}

fn hash_rows(entry: &Entry, of_source: &[String], data: &mut dyn BufRead) -> io::Result<TableRows> {
    let columns = names::columns(entry);
    let is_shared: Vec<bool> = columns.iter().map(|column| of_source.contains(column)).collect();
    let shared = columns.iter().filter(|column| of_source.contains(column)).cloned().collect();
    let mut rows = TableRows { shared, ..TableRows::default() };
    for line in BufRead::split(data, b'\n') {
        let line = line?;
        if line == b"\\." {
            break;
        }
        let mut kept: Vec<&[u8]> = Vec::new();
        for ((field, column), is_shared) in line.split(|byte| *byte == b'\t').zip(&columns).zip(&is_shared) {
            if *is_shared {
                kept.push(field);
            } else if field != b"\\N" && !rows.filled.contains(column) {
                rows.filled.insert(column.clone());
            }
        }
        rows.sum.add_row(&kept.join(&b'\t'));
    }
    Ok(rows)
}

fn hash_large_object(id: u32, data: &mut dyn BufRead, sum: &mut Sum) -> io::Result<()> {
    for offset in (0_i64..).step_by(PIECE_BYTES) {
        let mut piece = Vec::new();
        Read::take(&mut *data, PIECE_BYTES as u64).read_to_end(&mut piece)?;
        sum.add_piece(id, offset, &piece);
        if piece.len() < PIECE_BYTES {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_hashed_by_the_columns_that_the_source_has_too() {
        let file = std::fs::File::open(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/dumps/18.dump")).unwrap();
        let author = ("desk".to_owned(), "author".to_owned());
        let mut source = Columns::from([(author.clone(), vec!["name".to_owned(), "dropped".to_owned()])]);
        for (schema, table) in [("desk", "renamed"), ("desk", "own_history"), ("_reeve", "ledger")] {
            source.insert((schema.to_owned(), table.to_owned()), Vec::new());
        }
        let contents = Contents::read(Box::new(file), &source, "own_history").unwrap();
        assert_eq!(contents.missing, BTreeSet::from([("desk".to_owned(), "renamed".to_owned())]));

        let mut sum = Sum::default();
        sum.add_row(b"O'Brien");
        sum.add_row("Jürgen".as_bytes());
        let expected = TableRows { shared: vec!["name".to_owned()], sum, filled: ["id".to_owned()].into() };
        assert_eq!(contents.tables[&author], expected);

        let mut large_objects = Sum::default();
        large_objects.add_piece(4_242, 0, b"\x00\xff\r\n");
        large_objects.add_piece(4_000_000_000, 0, b"");
        assert_eq!(contents.large_objects, large_objects);
    }
}
