//! Writes the data blocks of a custom archive, and collects the tables whose rows have invalid bytes.

use std::collections::BTreeMap;
use std::io::{self, Write};

pub(super) use reeve_schema::pg_dump::{LARGE_OBJECTS_BLOCK, ROWS_BLOCK};

use super::Encoding;
use super::toc::put_int;

const CHUNK_BYTES: usize = 64 << 10;
const TABLES_NAMED_MAX: usize = 20;

pub(super) struct Writer<'a> {
    out: &'a mut dyn Write,
    chunk: Vec<u8>,
    /// The tables with invalid rows. After the first invalid row, nothing more is written. The rest of the dump is
    /// still read, to find any other invalid rows.
    invalid: Vec<InvalidRows>,
    /// Rows that are collected in memory instead of being written, by entry id. See [`Writer::set_aside`].
    aside: BTreeMap<i64, Vec<u8>>,
    /// The id of the current block's entry, if that entry's rows are being collected in `aside`.
    current_aside: Option<i64>,
    /// If set, only these entries keep their rows. All other entries get empty blocks.
    pub(super) only: Option<Vec<i64>>,
    is_discarding: bool,
}

struct InvalidRows {
    table: String,
    encoding: Encoding,
    first: u64,
    count: u64,
}

impl<'a> Writer<'a> {
    pub(super) fn new(out: &'a mut dyn Write) -> Writer<'a> {
        Writer {
            out,
            chunk: Vec::new(),
            invalid: Vec::new(),
            aside: BTreeMap::new(),
            current_aside: None,
            only: None,
            is_discarding: false,
        }
    }

    /// From now on the rows of these entries are not written; [`Writer::finish`] returns them.
    pub(super) fn set_aside(&mut self, entries: impl Iterator<Item = i64>) {
        self.aside = entries.map(|entry| (entry, Vec::new())).collect();
    }

    /// Begins a data block. A block holds either rows or large objects. Each large object is an OID followed by its
    /// bytes, and an OID of 0 ends the list.
    pub(super) fn begin(&mut self, block: u8, entry: i64) -> io::Result<()> {
        self.is_discarding = self.only.as_ref().is_some_and(|only| !only.contains(&entry));
        self.current_aside =
            Some(entry).filter(|entry| block == ROWS_BLOCK && self.aside.contains_key(entry));
        if self.current_aside.is_some() {
            return Ok(());
        }
        if self.invalid.is_empty() {
            self.out.write_all(&[block])?;
        }
        self.int(entry)
    }

    pub(super) fn int(&mut self, number: i64) -> io::Result<()> {
        match self.invalid.is_empty() {
            true => put_int(self.out, number),
            false => Ok(()),
        }
    }

    /// Ends the rows of a table, or the bytes of a large object.
    pub(super) fn end(&mut self) -> io::Result<()> {
        if self.current_aside.take().is_some() {
            return Ok(());
        }
        self.flush()?;
        self.int(0)
    }

    /// Records that a row has bytes that are invalid in `encoding`. `row` is the row's number, starting at 1.
    pub(super) fn refuse(&mut self, table: &str, row: u64, encoding: Encoding) {
        match self.invalid.last_mut().filter(|last| last.table == table) {
            Some(last) => last.count += 1,
            None => {
                self.invalid.push(InvalidRows { table: table.to_owned(), encoding, first: row, count: 1 })
            }
        }
    }

    pub(super) fn finish(self) -> io::Result<BTreeMap<i64, Vec<u8>>> {
        let Some(encoding) = self.invalid.first().map(|rows| rows.encoding) else {
            return self.out.flush().map(|()| self.aside);
        };
        let name = |rows: &InvalidRows| match rows.count - 1 {
            0 => format!("row {} of table {}", rows.first, rows.table),
            more => format!("row {} and {more} more of table {}", rows.first, rows.table),
        };
        let mut places: Vec<String> = self.invalid.iter().take(TABLES_NAMED_MAX).map(name).collect();
        if self.invalid.len() > TABLES_NAMED_MAX {
            places.push(format!("rows of {} more tables", self.invalid.len() - TABLES_NAMED_MAX));
        }
        Err(encoding.refusal(&places.join("; ")))
    }
}

impl Write for Writer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(entry) = self.current_aside {
            self.aside.entry(entry).or_default().extend_from_slice(bytes);
            return Ok(bytes.len());
        }
        if self.is_discarding {
            return Ok(bytes.len());
        }
        let length = bytes.len().min(CHUNK_BYTES);
        self.chunk.extend_from_slice(&bytes[..length]);
        if self.chunk.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.invalid.is_empty() && !self.chunk.is_empty() {
            put_int(self.out, self.chunk.len() as i64)?;
            self.out.write_all(&self.chunk)?;
        }
        self.chunk.clear();
        Ok(())
    }
}
