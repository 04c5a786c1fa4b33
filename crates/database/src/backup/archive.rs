//! Reads an archive in `pg_dump`'s custom format from a stream: the table of contents, then the blocks of data.
//!
//! Reeve restores dumps itself, because `pg_restore` is not flexible enough. `pg_restore` forces its own
//! `search_path`, uses only one job when it reads a stream, and skips an entire table because of one bad row.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io::Read;

use bytes::{Buf, Bytes};
use futures::TryStreamExt;
use futures::stream::BoxStream;
use reeve_schema::lexer::Lexer;
use reeve_schema::pg_dump::{self, Blocks, Compression, DATA, Header, POST_DATA, ROWS_BLOCK, int_bytes};
use reeve_schema::without_internal_options;

use crate::agent_schema;
use crate::error::Error;
use crate::server::Server;
use crate::sql::written_name;

const CONTENTS_BYTES_MAX: u64 = 64 << 20;
/// The marker that follows the last row of a table.
pub const END_OF_ROWS: &[u8] = b"\\.\n\n\n";

/// An archive's bytes, in pieces of any size.
pub type Chunks<'a> = BoxStream<'a, Result<Bytes, Error>>;

/// One line of the table of contents.
#[derive(Clone, Debug, Default)]
pub struct Entry {
    pub id: i64,
    /// The object's OID in the database that was dumped.
    pub oid: i64,
    /// The kind of object, such as `TABLE` or `FK CONSTRAINT`.
    pub kind: String,
    pub schema: String,
    pub name: String,
    pub owner: String,
    pub(super) is_after_rows: bool,
    pub create: String,
    pub(super) drop: String,
    /// The statement `COPY ... FROM stdin` that loads the rows. Empty if the rows were dumped as `INSERT` statements.
    pub copy: String,
    /// The byte range of this entry in the archive.
    pub bytes: std::ops::Range<usize>,
}

impl Entry {
    /// Whether this is a publication of a change stream or a move, one of its tables, or its comment.
    fn is_agent_publication(&self) -> bool {
        let name = match self.kind.as_str() {
            "COMMENT" => self.name.strip_prefix("PUBLICATION ").map(|name| name.trim_start_matches('"')),
            kind => kind.starts_with("PUBLICATION").then_some(self.name.as_str()),
        };
        name.is_some_and(crate::publications::is_reserved)
    }

    /// Whether this is a trigger that the agent added to enforce a write freeze or a quota. Dumps omit the functions
    /// that such triggers call, so the triggers cannot be restored. The triggers on an adopted database's history
    /// table count too, and so do their functions and grants.
    pub(super) fn is_agent_trigger(&self) -> bool {
        let mut of_history = ["act_as_owner", "share_grants"].into_iter();
        match self.kind.as_str() {
            "TRIGGER" => {
                agent_schema::is_own_trigger(&self.create)
                    || of_history.any(|name| self.name.ends_with(&format!(" reeve_{name}")))
            }
            "FUNCTION" | "ACL" => self.schema == "_reeve" && of_history.any(|name| self.name.contains(name)),
            _ => false,
        }
    }

    /// The entry's bytes, with `create` as its SQL, and without the column options that an older server refuses.
    /// `start` holds the first bytes of the archive, which must be in UTF-8.
    pub fn written_with<'a>(&self, start: &'a [u8], create: &str) -> Cow<'a, [u8]> {
        let (bytes, create) = (&start[self.bytes.clone()], without_internal_options(create));
        if create == self.create {
            return Cow::Borrowed(bytes);
        }
        let before = piece(self.create.as_bytes());
        match memchr::memmem::find(bytes, &before) {
            Some(at) => {
                [&bytes[..at], &piece(create.as_bytes()), &bytes[at + before.len()..]].concat().into()
            }
            None => Cow::Borrowed(bytes),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Block {
    /// A table's rows, with the id of their entry.
    Rows(i64),
    LargeObjects,
}

/// An archive that is being read from a stream.
pub struct Archive<'a> {
    pub entries: Vec<Entry>,
    /// The encoding of the rows, if it is not UTF-8. In that case, each character in an entry's strings represents one
    /// undecoded byte until [`Archive::convert`] is called.
    pub encoding: Option<String>,
    chunks: futures::stream::Fuse<Chunks<'a>>,
    current: Bytes,
    received: u64,
    blocks: Blocks,
    /// The ids of the entries whose data block has not been read yet.
    expected: BTreeSet<i64>,
}

impl<'a> Archive<'a> {
    /// Reads the table of contents.
    pub async fn open(chunks: Chunks<'a>) -> Result<Archive<'a>, Error> {
        let mut archive = Archive {
            entries: Vec::new(),
            encoding: None,
            // Fused, because a restore may ask for another block after the stream has ended.
            chunks: futures::StreamExt::fuse(chunks),
            current: Bytes::new(),
            received: 0,
            blocks: Blocks::new(Compression::None),
            expected: BTreeSet::new(),
        };
        let header = archive.parse(|bytes| Header::read(bytes, true)).await?;
        if header.offset_bytes != Some(8) {
            return Err(refusal(pg_dump::Error::NotAnArchive));
        }
        archive.blocks = Blocks::new(header.compression);
        for _ in 0..header.entry_count {
            let entry = archive.read_entry(header).await?;
            if entry.kind == "ENCODING" {
                // SQL_ASCII does not specify an encoding, so such a dump is read as UTF-8. Invalid bytes are refused.
                let name = entry.create.split('\'').nth(1);
                let other = name.filter(|name| !["UTF8", "SQL_ASCII"].contains(name));
                archive.encoding = other.map(str::to_owned);
            }
            archive.entries.push(entry);
        }
        Ok(archive)
    }

    /// Converts the entries of a dump in another encoding to UTF-8, using PostgreSQL.
    pub async fn convert(&mut self, server: &Server) -> Result<(), Error> {
        let Some(encoding) = &self.encoding else {
            return Ok(());
        };
        for entry in &mut self.entries {
            for text in [&mut entry.schema, &mut entry.name, &mut entry.create, &mut entry.copy] {
                if text.is_ascii() {
                    continue;
                }
                let bytes: Vec<u8> = text.chars().map(|c| c as u8).collect();
                let query = sqlx::query_scalar("SELECT convert_from($1, $2::name)");
                let converted = query.bind(bytes).bind(encoding).fetch_one(server).await;
                *text = converted.map_err(|error| Error::from(error).of("converting the dump to UTF-8"))?;
            }
        }
        Ok(())
    }

    /// Lets the stream end without this entry's block.
    pub(super) fn expect_no_block(&mut self, id: i64) {
        self.expected.remove(&id);
    }

    /// How much of the stream has been read.
    pub fn position(&self) -> u64 {
        self.received - self.current.len() as u64
    }

    /// Starts the next block. The previous block must have been read to its end.
    pub async fn next_block(&mut self) -> Result<Option<Block>, Error> {
        if !self.fill().await? {
            return match self.expected.is_empty() {
                true => Ok(None),
                false => Err(cut()),
            };
        }
        if self.current[0] == 0 && self.expected.is_empty() {
            // `pg_dump > FILE` may append a second table of contents.
            while self.fill().await? {
                self.current.clear();
            }
            return Ok(None);
        }
        let (kind, id) = self.decode(Blocks::start).await?;
        self.expected.remove(&id);
        match kind {
            ROWS_BLOCK => Ok(Some(Block::Rows(id))),
            _ => Ok(Some(Block::LargeObjects)),
        }
    }

    /// Starts the next large object in the current block, and returns the object's OID.
    pub(super) async fn next_large_object(&mut self) -> Result<Option<u32>, Error> {
        // An OID is written as a signed integer.
        Ok(Some(self.decode(Blocks::int).await? as u32).filter(|oid| *oid != 0))
    }

    /// Appends data from the current table or large object to `out`, until `out` has at least `wanted` bytes. Returns
    /// false at the end of that table or large object.
    pub async fn read(&mut self, out: &mut Vec<u8>, wanted: usize) -> Result<bool, Error> {
        self.decode(|blocks, input| blocks.read(input, out, wanted)).await
    }

    /// Discards the rest of the current table's rows or of the current large object.
    pub async fn skip(&mut self) -> Result<(), Error> {
        let mut unused = Vec::new();
        while self.read(&mut unused, 1 << 16).await? {
            unused.clear();
        }
        Ok(())
    }

    /// Feeds chunks to `step` until `step` returns a result. `step` is a method of [`Blocks`].
    async fn decode<T>(
        &mut self,
        mut step: impl FnMut(&mut Blocks, &mut &[u8]) -> Result<Option<T>, pg_dump::Error>,
    ) -> Result<T, Error> {
        while self.fill().await? {
            let mut rest = &self.current[..];
            let result = step(&mut self.blocks, &mut rest).map_err(refusal)?;
            let used = self.current.len() - rest.len();
            self.current.advance(used);
            if let Some(result) = result {
                return Ok(result);
            }
        }
        Err(cut())
    }

    async fn read_entry(&mut self, header: Header) -> Result<Entry, Error> {
        let start = self.position() as usize;
        let entry = self.parse(|bytes| header.read_entry(bytes)).await?;
        if entry.has_block {
            self.expected.insert(entry.id);
        }
        Ok(Entry {
            id: entry.id,
            oid: self.text(entry.oid)?.parse().unwrap_or_default(),
            kind: self.text(entry.kind)?,
            schema: self.text(entry.schema)?,
            name: self.text(entry.name)?,
            owner: self.text(entry.owner)?,
            is_after_rows: entry.section == POST_DATA,
            create: self.text(entry.create)?,
            drop: self.text(entry.drop)?,
            copy: self.text(entry.copy)?,
            bytes: start..self.position() as usize,
        })
    }

    fn text(&self, bytes: Vec<u8>) -> Result<String, Error> {
        match self.encoding {
            Some(_) => Ok(bytes.into_iter().map(char::from).collect()),
            None => String::from_utf8(bytes)
                .map_err(|_| unreadable("a name or definition in it is not valid in the encoding UTF-8")),
        }
    }

    /// Parses the header or an entry. If some of its bytes have not arrived yet, waits for them and parses again.
    async fn parse<T>(
        &mut self,
        read: impl Fn(&mut dyn Read) -> Result<T, pg_dump::Error>,
    ) -> Result<T, Error> {
        let too_long = || unreadable("its definitions take more than 64 MiB");
        loop {
            let mut rest = &self.current[..];
            let needed = match read(&mut rest) {
                Ok(_) if self.received - rest.len() as u64 > CONTENTS_BYTES_MAX => return Err(too_long()),
                Ok(parsed) => {
                    self.current = self.current.slice(self.current.len() - rest.len()..);
                    return Ok(parsed);
                }
                Err(pg_dump::Error::Short(missing)) => self.received + missing,
                Err(error) => return Err(refusal(error)),
            };
            if needed > CONTENTS_BYTES_MAX {
                return Err(too_long());
            }
            let mut joined = self.current.to_vec();
            while self.received < needed {
                let chunk = self.chunks.try_next().await?.ok_or_else(cut)?;
                self.received += chunk.len() as u64;
                joined.extend_from_slice(&chunk);
            }
            self.current = joined.into();
        }
    }

    /// Fetches the next chunk if the current chunk is used up. Returns false at the end of the stream.
    async fn fill(&mut self) -> Result<bool, Error> {
        while self.current.is_empty() {
            let Some(chunk) = self.chunks.try_next().await? else {
                return Ok(false);
            };
            self.received += chunk.len() as u64;
            self.current = chunk;
        }
        Ok(true)
    }
}

fn refusal(error: pg_dump::Error) -> Error {
    match error {
        pg_dump::Error::Io(error) => error.into(),
        pg_dump::Error::Short(_) => cut(),
        pg_dump::Error::NotAnArchive | pg_dump::Error::NotCustom => {
            unreadable("it is not in the format of pg_dump --format=custom")
        }
        pg_dump::Error::UnknownVersion(major, minor) => unreadable(&format!(
            "its format has version {major}.{minor}. Make it with the pg_dump of PostgreSQL 18 or earlier"
        )),
        pg_dump::Error::Lz4 => unreadable("it is compressed with lz4. Make it with --compress=gzip or zstd"),
        pg_dump::Error::Damaged => unreadable("it is damaged"),
        pg_dump::Error::BadCompression => unreadable("its compressed data is damaged"),
    }
}

/// Rewrites the header of an uncompressed archive to declare gzip compression, and sets its entry count to `entries`.
pub fn header_with_gzip(header: &[u8], entries: u32) -> Vec<u8> {
    let mut header = [&header[..header.len() - 5], &int_bytes(entries.into())[..]].concat();
    // Since format 1.15, the compression method has its own byte. Earlier formats store a compression level as a sign
    // byte followed by the value.
    let at = if (header[5], header[6]) >= (1, 15) { 11 } else { 12 };
    header[at] = 1;
    header
}

/// The entry for a table's rows that `pg_dump` has left out.
pub(super) struct AddedRows<'a> {
    pub id: i64,
    /// The entry that creates the table.
    pub table: &'a Entry,
    pub copy: String,
}

impl AddedRows<'_> {
    /// The entry as `WriteToc` in PostgreSQL's `pg_backup_archiver.c` writes it, in format version 1.`minor`.
    fn bytes(&self, minor: u8) -> Vec<u8> {
        let (text, int) = (|text: &str| piece(text.as_bytes()), |value| int_bytes(value).to_vec());
        let (table, null) = (self.table, int(-1));
        let mut parts =
            vec![int(self.id), int(1), text("0"), text(&table.oid.to_string()), text(&table.name)];
        parts.extend([text("TABLE DATA"), int(DATA), null.clone(), null.clone(), text(&self.copy)]);
        parts.extend([text(&table.schema), null.clone()]);
        parts.extend((minor >= 14).then(|| null.clone()));
        parts.extend((minor >= 16).then(|| int(0)));
        parts.extend([text(&table.owner), text("false"), text(&table.id.to_string()), null]);
        // The block's offset is not known.
        parts.extend([vec![1], vec![0; 8]]);
        parts.concat()
    }
}

/// Removes the agent's triggers and PostgreSQL's internal column options from an archive's table of contents, and puts
/// `added` after the last entry with rows. `start` holds the first bytes of the archive, and `entries` is the complete
/// table of contents. Returns the bytes that replace `start`.
///
/// An archive that was written to a pipe holds no byte offsets, so these edits leave the rest of the archive valid.
pub(super) fn edited(start: &[u8], entries: &[Entry], added: &[AddedRows<'_>]) -> Vec<u8> {
    let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
        return start.to_vec();
    };
    let kept: Vec<&Entry> =
        entries.iter().filter(|entry| !entry.is_agent_trigger() && !entry.is_agent_publication()).collect();
    let (before, after) = kept.split_at(kept.iter().take_while(|entry| !entry.is_after_rows).count());
    let mut out =
        [&start[..first.bytes.start - 5], &int_bytes((kept.len() + added.len()) as i64)[..]].concat();
    let write = |out: &mut Vec<u8>, entries: &[&Entry]| {
        entries.iter().for_each(|entry| out.extend_from_slice(&entry.written_with(start, &entry.create)));
    };
    write(&mut out, before);
    out.extend(added.iter().flat_map(|rows| rows.bytes(start[6])));
    write(&mut out, after);
    out.extend_from_slice(&start[last.bytes.end..]);
    out
}

/// The header of a block of rows. It must be followed by the rows as [`piece`]s, and then by an empty piece.
pub fn block_start(id: u32) -> Vec<u8> {
    [&[ROWS_BLOCK][..], &int_bytes(id.into())].concat()
}

/// Prefixes `bytes` with their length. The format stores texts and data in this way.
pub fn piece(bytes: &[u8]) -> Vec<u8> {
    [&int_bytes(bytes.len() as i64)[..], bytes].concat()
}

/// Removes the [`END_OF_ROWS`] marker from the end of a table's rows.
pub fn strip_end_of_rows(rows: &mut Vec<u8>) {
    let length = rows.iter().rposition(|byte| *byte != b'\n').map_or(0, |at| at + 1);
    if let Some(before @ ([] | [.., b'\n'])) = rows[..length].strip_suffix(b"\\.") {
        rows.truncate(before.len());
    }
}

/// Returns how many bytes at the start of `data` form complete rows. `data` is a block that has been read only in part.
pub fn whole_rows(data: &[u8]) -> usize {
    let before_marker = &data[..data.len().saturating_sub(END_OF_ROWS.len())];
    memchr::memrchr(b'\n', before_marker).map_or(0, |at| at + 1)
}

/// Parses `COPY table (a, "b c") FROM stdin;`. Returns the table's name exactly as written, and the unquoted column
/// names.
pub(super) fn copy_target(statement: &str) -> Option<(&str, Vec<String>)> {
    let rest = statement.trim_start().strip_prefix("COPY ")?;
    let (mut tokens, mut end) = (Lexer::new(rest).peekable(), 0);
    while let Some(part) = tokens.next_if(|token| token.start == end && !token.is("(")) {
        end = part.end();
    }
    let columns = tokens.take_while(|token| token.text != "FROM");
    Some((&rest[..end], columns.filter_map(written_name).collect()))
}

/// The error for an archive that ends too early.
pub fn cut() -> Error {
    unreadable("it ends before its last table is complete")
}

/// The error for an archive that cannot be read.
pub fn unreadable(why: &str) -> Error {
    Error::permanent("LOAD_FAILED", format!("the dump cannot be read: {why}"))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use futures::StreamExt;

    use super::*;

    const ROWS: &[u8] = b"1\tLan\n2\t\\\\.\n\\.\n\n\n";

    /// An archive with one table, in format version 1.`minor`.
    fn archive(minor: u8, method: u8) -> Vec<u8> {
        let (text, null) = (|text: &str| piece(text.as_bytes()), vec![1, 1, 0, 0, 0]);
        let int = |value| int_bytes(value).to_vec();
        let mut parts = vec![b"PGDMP".to_vec(), vec![1, minor, 0, 4, 8, 1]];
        parts.push(if minor >= 15 { vec![method] } else { int(method.into()) });
        parts.extend([vec![0; 35], text("app"), text("15"), text("15"), int(1), int(7), int(1)]);
        parts.extend(["0", "16400", "t", "TABLE DATA"].map(text));
        parts.extend([int(3), null.clone(), null.clone(), text("COPY t"), text("public"), null.clone()]);
        parts.extend((minor >= 14).then(|| null.clone()));
        parts.extend((minor >= 16).then(|| int(0)));
        parts.extend([text("owner"), text("false"), text("6"), null, vec![1; 9], block_start(7)]);
        let data = match method {
            0 => ROWS.to_vec(),
            3 => zstd::encode_all(ROWS, 1).unwrap(),
            _ => {
                let mut gzip = flate2::write::ZlibEncoder::new(Vec::new(), Default::default());
                gzip.write_all(ROWS).unwrap();
                gzip.finish().unwrap()
            }
        };
        parts.extend(data.chunks(4).chain([&[][..]]).map(piece));
        parts.concat()
    }

    async fn rows(bytes: &[u8], chunk_bytes: usize) -> Result<Vec<u8>, Error> {
        let chunks: Vec<_> =
            bytes.chunks(chunk_bytes).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect();
        let mut archive = Archive::open(futures::stream::iter(chunks).boxed()).await?;
        let entry = &archive.entries[0];
        assert_eq!((entry.id, entry.oid, &*entry.owner), (7, 16400, "owner"));
        let mut rows = Vec::new();
        while let Some(block) = archive.next_block().await? {
            assert_eq!(block, Block::Rows(7));
            archive.read(&mut rows, usize::MAX).await?;
        }
        Ok(rows)
    }

    #[tokio::test]
    async fn every_supported_format_is_read_and_a_truncated_archive_is_an_error() {
        for (minor, method) in [(13, 1), (14, 0), (15, 3), (16, 1)] {
            let bytes = archive(minor, method);
            for chunk_bytes in [1, 1_000] {
                assert_eq!(rows(&bytes, chunk_bytes).await.unwrap(), ROWS);
            }
            for length in 0..bytes.len() {
                assert_eq!(rows(&bytes[..length], 7).await, Err(cut()), "{length}");
            }
        }
    }

    #[tokio::test]
    async fn an_unknown_format_is_refused_with_advice() {
        for (bytes, advice) in [
            (b"CREATE TABLE patient ();".to_vec(), "--format=custom"),
            (archive(17, 0), "version 1.17"),
            (archive(16, 2), "--compress=gzip"),
        ] {
            let error = rows(&bytes, 100).await.unwrap_err();
            assert!(error.to_string().contains(advice), "{error}");
        }
    }

    #[tokio::test]
    async fn a_huge_string_is_refused_as_soon_as_its_length_is_read() {
        // The database's name begins after 47 bytes.
        let bytes = [&archive(16, 0)[..47], &int_bytes(1 << 30)[..]].concat();
        let error = rows(&bytes, 7).await.unwrap_err();
        assert!(error.to_string().contains("more than 64 MiB"), "{error}");
    }

    #[test]
    fn the_end_marker_is_never_read_as_a_row() {
        for (data, rows) in [("\\.\n\n\n", ""), ("\n\n\\.\n\n\n", "\n\n"), ("a\\\\.\n", "a\\\\.\n")] {
            let mut stripped = data.as_bytes().to_vec();
            strip_end_of_rows(&mut stripped);
            assert_eq!(stripped, rows.as_bytes());
            assert!(whole_rows(data.as_bytes()) <= rows.len());
        }
    }

    #[test]
    fn quoted_names_in_a_copy_statement_are_not_split() {
        let statement = "COPY \"a b\".\"(t)\" (id, \"FROM\", \"x, \"\"y\"\"\") FROM stdin;\n";
        let (table, columns) = copy_target(statement).unwrap();
        assert_eq!(table, "\"a b\".\"(t)\"");
        assert_eq!(columns, ["id", "FROM", "x, \"y\""]);
        assert_eq!(copy_target("COPY public.t  FROM stdin;"), Some(("public.t", Vec::new())));
    }
}
