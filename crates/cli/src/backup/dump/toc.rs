//! Reads and writes the header and the table of contents of pg_dump's archives.
//!
//! The layout is that of `ReadHead` and `ReadToc` in PostgreSQL's `pg_backup_archiver.c`.

use std::io::{self, Read, Write};
use std::ops::RangeInclusive;

use super::{Encoding, cut_short, invalid, names};

/// The minor versions of the format that pg_dump 9.0 to 18 write.
const VERSIONS: RangeInclusive<u8> = 12..=16;
/// The newest that `pg_restore` 15 reads.
const WRITTEN_VERSION: u8 = 14;
const CUSTOM_FORMAT: u8 = 1;
const OFFSET_UNKNOWN: u8 = 1;
const NO_DATA: u8 = 3;

pub(super) const PRE_DATA: i64 = 2;
pub(super) const DATA: i64 = 3;
pub(super) const POST_DATA: i64 = 4;

/// One object of a dump, or one table's rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) id: i64,
    /// Such as `TABLE` or `TABLE DATA`.
    pub(super) kind: String,
    pub(super) schema: String,
    pub(super) name: String,
    pub(super) owner: String,
    pub(super) section: i64,
    pub(super) definition: String,
    /// The `COPY` statement; empty if the rows are `INSERT` statements.
    pub(super) copy: String,
    pub(super) has_data: bool,
    pub(super) tablespace: String,
    pub(super) has_oids: bool,
    /// In a directory or a tar archive, the file with its rows.
    pub(super) file: String,
}

impl Entry {
    pub(super) fn qualified_name(&self) -> String {
        let name = match self.schema.as_str() {
            "" => self.name.clone(),
            schema => format!("{schema}.{}", self.name),
        };
        name.replace(char::is_control, "?")
    }

    /// The others describe the source's server or database, or need a newer PostgreSQL only to speed up planning.
    fn is_sent(&self) -> bool {
        match self.kind.as_str() {
            "DATABASE" | "DATABASE PROPERTIES" | "SECURITY LABEL" => false,
            "ACL" => !self.definition.contains(" ON LARGE OBJECT "),
            "STATISTICS DATA" | "EXTENDED STATISTICS DATA" => false,
            "PROCEDURAL LANGUAGE" => self.name != "plpgsql",
            "COMMENT" => !self.definition.starts_with("COMMENT ON DATABASE "),
            kind => !kind.starts_with("PUBLICATION") && !kind.starts_with("SUBSCRIPTION"),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Compression {
    None,
    Zlib,
    Zstd,
}

/// How an archive's rows are stored.
pub(super) struct Toc {
    pub(super) compression: Compression,
    pub(super) encoding: Encoding,
}

pub(super) fn read(
    source: &mut dyn Read,
    is_custom: bool,
    given: Option<Encoding>,
) -> io::Result<(Toc, Vec<Entry>)> {
    let mut head = [0; 11];
    source.read_exact(&mut head)?;
    let [
        b'P',
        b'G',
        b'D',
        b'M',
        b'P',
        major,
        version,
        _,
        4,
        offset_bytes,
        format,
    ] = head
    else {
        return Err(damaged());
    };
    if major != 1 || !VERSIONS.contains(&version) {
        return Err(invalid(format!(
            "its format has version {major}.{version}, and Reeve reads those of pg_dump 9.0 to 18; convert it to SQL \
             with `pg_restore --create --file`"
        )));
    }
    if is_custom && format != CUSTOM_FORMAT {
        return Err(invalid(
            "it is the toc.dat of a directory dump; give the directory",
        ));
    }
    let compression = match version {
        ..15 if int(source)? == 0 => Compression::None,
        ..15 => Compression::Zlib,
        _ => match byte(source)? {
            0 => Compression::None,
            1 => Compression::Zlib,
            2 => return Err(lz4()),
            3 => Compression::Zstd,
            _ => return Err(damaged()),
        },
    };
    // The time of the dump, then the names of the database and of two versions.
    for _ in 0..7 {
        int(source)?;
    }
    for _ in 0..3 {
        bytes(source)?;
    }
    let mut reader = EntryReader {
        source,
        version,
        offset_bytes: is_custom.then_some(offset_bytes),
        encoding: Encoding::choose(None, given)?,
    };
    let mut entries = Vec::new();
    for _ in 0..int(reader.source)? {
        let entry = reader.entry()?;
        // It is the first entry.
        if entry.kind == "ENCODING" {
            reader.encoding = Encoding::choose(entry.definition.split('\'').nth(1), given)?;
        }
        entries.push(entry);
    }
    let toc = Toc {
        compression,
        encoding: reader.encoding,
    };
    Ok((toc, entries))
}

struct EntryReader<'a> {
    source: &'a mut dyn Read,
    version: u8,
    /// Set in a custom archive.
    offset_bytes: Option<u8>,
    encoding: Encoding,
}

impl EntryReader<'_> {
    fn entry(&mut self) -> io::Result<Entry> {
        let mut entry = Entry {
            id: int(self.source)?,
            has_data: int(self.source)? != 0,
            ..Entry::default()
        };
        // The OIDs of its catalog and of itself.
        self.skip(2)?;
        entry.name = self.text("the name of an object")?;
        entry.kind = self.text("the kind of an object")?;
        let place = format!("the definition of {} {}", entry.kind, entry.qualified_name());
        entry.section = int(self.source)?;
        entry.definition = self.text(&place)?;
        // Its DROP statement.
        self.skip(1)?;
        entry.copy = self.text(&place)?;
        entry.schema = self.text(&place)?;
        entry.tablespace = self.text(&place)?;
        // Its table access method, and its kind of relation.
        self.skip(usize::from(self.version >= 14))?;
        if self.version >= 16 {
            int(self.source)?;
        }
        entry.owner = self.text(&place)?;
        entry.has_oids = self.text(&place)? == "true";
        // The entries that it depends on. A load that keeps their order does not need those.
        while bytes(self.source)?.is_some() {}
        match self.offset_bytes {
            Some(count) => self.source.read_exact(&mut vec![0; 1 + usize::from(count)])?,
            None => entry.file = self.text(&place)?,
        }
        // Since pg_dump 17 this lists OIDs, where earlier versions have statements.
        if entry.kind == "BLOB METADATA" {
            let oids = entry
                .definition
                .lines()
                .map(|oid| oid.parse().map_err(|_| damaged()));
            let create = |oid: u32| format!("SELECT pg_catalog.lo_create('{oid}');\n");
            entry.definition = oids.map(|oid| oid.map(create)).collect::<io::Result<_>>()?;
            entry.kind = "BLOB".to_owned();
        }
        Ok(entry)
    }

    fn text(&mut self, place: &str) -> io::Result<String> {
        let bytes = bytes(self.source)?.unwrap_or_default();
        let text = self.encoding.decode(&bytes);
        Ok(text.ok_or_else(|| self.encoding.refusal(place))?.into_owned())
    }

    fn skip(&mut self, strings: usize) -> io::Result<()> {
        (0..strings).try_for_each(|_| bytes(self.source).map(drop))
    }
}

/// Writes the start of an uncompressed custom archive in UTF-8.
pub(super) fn write(out: &mut dyn Write, entries: &[Entry]) -> io::Result<()> {
    let entries: Vec<&Entry> = entries.iter().filter(|entry| entry.is_sent()).collect();
    let names_schemas = entries.iter().any(|entry| entry.kind == "SEARCHPATH");
    out.write_all(b"PGDMP")?;
    out.write_all(&[1, WRITTEN_VERSION, 0, 4, 8, CUSTOM_FORMAT])?;
    // No compression, and 2 January 2000 as the time.
    for number in [0, 0, 0, 0, 2, 0, 100, 0] {
        put_int(out, number)?;
    }
    for text in ["import", "", "reeve"] {
        put_text(out, text)?;
    }
    put_int(out, entries.len() as i64)?;
    for entry in entries {
        put_int(out, entry.id)?;
        put_int(out, entry.has_data.into())?;
        for text in ["0", "0", &entry.name, &entry.kind] {
            put_text(out, text)?;
        }
        put_int(out, entry.section)?;
        let definition = match entry.kind.as_str() {
            "ENCODING" => "SET client_encoding = 'UTF8';\n".to_owned(),
            _ if names_schemas => entry.definition.clone(),
            _ => names::definition(entry),
        };
        for text in [&definition, "", &names::copy(entry), &entry.schema] {
            match text {
                "" => put_int(out, -1)?,
                text => put_text(out, text)?,
            }
        }
        // The default tablespace and access method.
        put_int(out, -1)?;
        put_int(out, -1)?;
        put_text(out, &entry.owner)?;
        put_text(out, "false")?;
        put_int(out, -1)?;
        out.write_all(&[if entry.has_data { OFFSET_UNKNOWN } else { NO_DATA }])?;
        out.write_all(&[0; 8])?;
    }
    Ok(())
}

pub(super) fn damaged() -> io::Error {
    invalid(
        "it is damaged; copy it again in binary mode, and on Windows make it with `pg_dump --file`, not with >",
    )
}

pub(super) fn lz4() -> io::Error {
    invalid("it is compressed with LZ4; convert it to SQL with `pg_restore --create --file`")
}

fn byte(source: &mut dyn Read) -> io::Result<u8> {
    let mut byte = [0];
    source.read_exact(&mut byte)?;
    Ok(byte[0])
}

/// A sign, then four bytes.
pub(super) fn int(source: &mut dyn Read) -> io::Result<i64> {
    let mut bytes = [0; 5];
    source.read_exact(&mut bytes)?;
    let [sign, magnitude @ ..] = bytes;
    match (sign, i64::from(u32::from_le_bytes(magnitude))) {
        (0, number) => Ok(number),
        (1, number) => Ok(-number),
        _ => Err(damaged()),
    }
}

pub(super) fn put_int(out: &mut dyn Write, number: i64) -> io::Result<()> {
    out.write_all(&[u8::from(number < 0)])?;
    out.write_all(&(number.unsigned_abs() as u32).to_le_bytes())
}

fn bytes(source: &mut dyn Read) -> io::Result<Option<Vec<u8>>> {
    let Ok(length) = u64::try_from(int(source)?) else {
        return Ok(None);
    };
    let mut bytes = Vec::new();
    match source.take(length).read_to_end(&mut bytes)? as u64 == length {
        true => Ok(Some(bytes)),
        false => Err(cut_short()),
    }
}

fn put_text(out: &mut dyn Write, text: &str) -> io::Result<()> {
    put_int(out, text.len() as i64)?;
    out.write_all(text.as_bytes())
}
