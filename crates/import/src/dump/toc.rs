//! Reads the table of contents of a pg_dump archive, and converts it to UTF-8. Also writes the table of contents of
//! the archive that agents load.

use std::io::{self, Read, Write};

use reeve_database::profile::stored;
use reeve_schema::pg_dump::{self, CUSTOM_FORMAT, Compression, Header, NO_DATA};
pub(super) use reeve_schema::pg_dump::{DATA, POST_DATA, PRE_DATA};

use super::{Encoding, cut_short, invalid, names};

/// The newest archive version that `pg_restore` 15 reads.
const WRITTEN_VERSION: u8 = 14;
const OFFSET_UNKNOWN: u8 = 1;

/// One object of a dump, or one table's rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) id: i64,
    /// The kind of entry, such as `TABLE` or `TABLE DATA`.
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
    /// The file that holds the entry's rows, in a directory or a tar archive.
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

    /// Whether this entry is sent to the agent. Entries that describe the source's server or database are omitted.
    /// Planner statistics are omitted too, because loading them needs a newer PostgreSQL.
    fn is_sent(&self) -> bool {
        match self.kind.as_str() {
            "DATABASE" if self.name == stored::ENTRY_NAME => true,
            "DATABASE" | "DATABASE PROPERTIES" | "SECURITY LABEL" => false,
            "ACL" => !self.definition.contains(" ON LARGE OBJECT "),
            "STATISTICS DATA" | "EXTENDED STATISTICS DATA" => false,
            "PROCEDURAL LANGUAGE" => self.name != "plpgsql",
            "COMMENT" => !self.definition.starts_with("COMMENT ON DATABASE "),
            kind => !kind.starts_with("SUBSCRIPTION"),
        }
    }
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
    let header = Header::read(source, is_custom).map_err(refusal)?;
    let mut toc = Toc { compression: header.compression, encoding: Encoding::choose(None, given)? };
    let mut entries = Vec::new();
    for _ in 0..header.entry_count {
        let entry = decode(&header.read_entry(source).map_err(refusal)?, toc.encoding)?;
        // ENCODING is the first entry, so all other entries are decoded with the encoding that it declares.
        if entry.kind == "ENCODING" {
            toc.encoding = Encoding::choose(entry.definition.split('\'').nth(1), given)?;
        }
        entries.push(entry);
    }
    Ok((toc, entries))
}

fn decode(raw: &pg_dump::Entry, encoding: Encoding) -> io::Result<Entry> {
    let text = |bytes: &[u8], place: &str| match encoding.decode(bytes) {
        Some(text) => Ok(text.into_owned()),
        None => Err(encoding.refusal(place)),
    };
    let mut entry = Entry {
        id: raw.id,
        name: text(&raw.name, "the name of an object")?,
        kind: text(&raw.kind, "the kind of an object")?,
        section: raw.section,
        has_data: raw.has_data,
        has_oids: raw.has_oids,
        ..Entry::default()
    };
    let place = format!("the definition of {} {}", entry.kind, entry.qualified_name());
    entry.definition = text(&raw.create, &place)?;
    entry.copy = text(&raw.copy, &place)?;
    entry.schema = text(&raw.schema, &place)?;
    entry.tablespace = text(&raw.tablespace, &place)?;
    entry.owner = text(&raw.owner, &place)?;
    entry.file = text(&raw.file, &place)?;
    // Since pg_dump 17, a `BLOB METADATA` entry lists the OIDs of large objects. Convert the list to the `lo_create`
    // statements that earlier versions wrote.
    if entry.kind == "BLOB METADATA" {
        let oids = entry.definition.lines().map(|oid| oid.parse().map_err(|_| damaged()));
        let create = |oid: u32| format!("SELECT pg_catalog.lo_create('{oid}');\n");
        entry.definition = oids.map(|oid| oid.map(create)).collect::<io::Result<_>>()?;
        entry.kind = "BLOB".to_owned();
    }
    Ok(entry)
}

pub(super) fn refusal(error: pg_dump::Error) -> io::Error {
    match error {
        pg_dump::Error::Io(error) => error,
        pg_dump::Error::Short(_) => cut_short(),
        pg_dump::Error::NotAnArchive | pg_dump::Error::Damaged | pg_dump::Error::BadCompression => damaged(),
        pg_dump::Error::UnknownVersion(major, minor) => invalid(format!(
            "the dump has format version {major}.{minor}, but Reeve reads only the formats of pg_dump 9.0 to 18; \
             convert the dump to SQL with `pg_restore --create --file`"
        )),
        pg_dump::Error::NotCustom => {
            invalid("this file is the toc.dat of a directory dump; give the directory")
        }
        pg_dump::Error::Lz4 => lz4(),
    }
}

/// Writes the start of an uncompressed custom archive in UTF-8.
pub(super) fn write(out: &mut dyn Write, entries: &[Entry]) -> io::Result<()> {
    let entries: Vec<&Entry> = entries.iter().filter(|entry| entry.is_sent()).collect();
    let names_schemas = entries.iter().any(|entry| entry.kind == "SEARCHPATH");
    out.write_all(b"PGDMP")?;
    out.write_all(&[1, WRITTEN_VERSION, 0, 4, 8, CUSTOM_FORMAT])?;
    // The first 0 turns compression off. The remaining numbers set the creation time to 2 January 2000.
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
        // Write -1 (no value) for the tablespace and for the access method, so that the defaults are used.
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
        "the dump is damaged; copy it again in binary mode. On Windows, make it with `pg_dump --file`, not with >",
    )
}

pub(super) fn lz4() -> io::Error {
    invalid("the dump is compressed with LZ4; convert it to SQL with `pg_restore --create --file`")
}

pub(super) fn put_int(out: &mut dyn Write, number: i64) -> io::Result<()> {
    out.write_all(&pg_dump::int_bytes(number))
}

fn put_text(out: &mut dyn Write, text: &str) -> io::Result<()> {
    put_int(out, text.len() as i64)?;
    out.write_all(text.as_bytes())
}
