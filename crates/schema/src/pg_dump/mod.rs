//! Parses the header and the table of contents of pg_dump's archives. [`Blocks`] decodes a custom archive's data.
//!
//! The layout is that of `ReadHead` and `ReadToc` in PostgreSQL's `pg_backup_archiver.c`. Strings are kept as bytes,
//! because their encoding is not known until the first entry has been read.

mod blocks;

use std::io::{self, Read};
use std::ops::RangeInclusive;

pub use self::blocks::Blocks;

/// The supported minor versions of the archive format. They cover pg_dump 9.0 through 18.
const VERSIONS: RangeInclusive<u8> = 12..=16;
pub const CUSTOM_FORMAT: u8 = 1;
/// The offset flag of an entry that has no data block.
pub const NO_DATA: u8 = 3;

pub const PRE_DATA: i64 = 2;
pub const DATA: i64 = 3;
pub const POST_DATA: i64 = 4;

pub const ROWS_BLOCK: u8 = 1;
pub const LARGE_OBJECTS_BLOCK: u8 = 3;

/// Why an archive cannot be read. The caller writes the message, because the remedy depends on where the archive came
/// from.
#[derive(Debug)]
pub enum Error {
    Io(io::Error),
    /// The source ended too early. At least this many more bytes are needed.
    Short(u64),
    NotAnArchive,
    /// The format's major and minor version, which this release does not support.
    UnknownVersion(u8, u8),
    /// The source is not a custom archive, but the `toc.dat` of a directory or tar archive.
    NotCustom,
    Lz4,
    Damaged,
    /// The compressed data of a block is damaged.
    BadCompression,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    None,
    Zlib,
    Zstd,
}

/// The archive's header, which precedes the entries.
#[derive(Clone, Copy, Debug)]
pub struct Header {
    version: u8,
    /// The size of an offset. Only a custom archive has offsets.
    pub offset_bytes: Option<u8>,
    pub compression: Compression,
    pub entry_count: i64,
}

/// One object of a dump, or one table's rows. A string that the archive omits is read as empty.
#[derive(Debug, Default)]
pub struct Entry {
    pub id: i64,
    pub has_data: bool,
    /// The object's OID in the database that was dumped.
    pub oid: Vec<u8>,
    pub name: Vec<u8>,
    /// The entry's type, such as `TABLE` or `TABLE DATA`.
    pub kind: Vec<u8>,
    pub section: i64,
    pub create: Vec<u8>,
    pub drop: Vec<u8>,
    pub copy: Vec<u8>,
    pub schema: Vec<u8>,
    pub tablespace: Vec<u8>,
    pub owner: Vec<u8>,
    pub has_oids: bool,
    /// In a custom archive, whether the entry has a data block.
    pub has_block: bool,
    /// In a directory or tar archive, the name of the file that holds the entry's data.
    pub file: Vec<u8>,
}

impl Header {
    /// Reads the header. If `is_custom` is true, the source must be a custom archive. Otherwise the source is a
    /// `toc.dat`.
    pub fn read(source: &mut dyn Read, is_custom: bool) -> Result<Header, Error> {
        let start: [u8; 11] = array(source)?;
        // The bytes after the magic: major version, minor version, revision, integer size, offset size, format.
        let Some(&[major, version, _, 4, offset_bytes, format]) = start.strip_prefix(b"PGDMP") else {
            return Err(Error::NotAnArchive);
        };
        if major != 1 || !VERSIONS.contains(&version) {
            return Err(Error::UnknownVersion(major, version));
        }
        if is_custom && format != CUSTOM_FORMAT {
            return Err(Error::NotCustom);
        }
        let compression = match version {
            ..15 if int(source)? == 0 => Compression::None,
            ..15 => Compression::Zlib,
            _ => match array::<1>(source)? {
                [0] => Compression::None,
                [1] => Compression::Zlib,
                [2] => return Err(Error::Lz4),
                [3] => Compression::Zstd,
                _ => return Err(Error::Damaged),
            },
        };
        // Skip the time of the dump (7 integers), the database's name, and the versions of the server and of pg_dump.
        for _ in 0..7 {
            int(source)?;
        }
        for _ in 0..3 {
            text(source)?;
        }
        Ok(Header {
            version,
            offset_bytes: is_custom.then_some(offset_bytes),
            compression,
            entry_count: int(source)?,
        })
    }

    /// Reads the next entry of this header's archive.
    pub fn read_entry(&self, source: &mut dyn Read) -> Result<Entry, Error> {
        let (id, has_data) = (int(source)?, int(source)? != 0);
        let _catalog = text(source)?;
        let mut entry = Entry {
            id,
            has_data,
            oid: text(source)?,
            name: text(source)?,
            kind: text(source)?,
            section: int(source)?,
            create: text(source)?,
            drop: text(source)?,
            copy: text(source)?,
            schema: text(source)?,
            tablespace: text(source)?,
            ..Entry::default()
        };
        if self.version >= 14 {
            let _access_method = text(source)?;
        }
        if self.version >= 16 {
            let _relkind = int(source)?;
        }
        entry.owner = text(source)?;
        entry.has_oids = text(source)? == b"true";
        // Skip the entry's dependencies. They are not needed as long as the entries are restored in the archive's
        // order.
        while optional_text(source)?.is_some() {}
        match self.offset_bytes {
            Some(length) => {
                let [state] = array(source)?;
                bytes(source, length.into())?;
                entry.has_block = has_data && state != NO_DATA;
            }
            None => entry.file = text(source)?,
        }
        Ok(entry)
    }
}

/// An integer is a sign, then four bytes of magnitude.
fn int_from([sign, magnitude @ ..]: [u8; 5]) -> Result<i64, Error> {
    match (sign, i64::from(u32::from_le_bytes(magnitude))) {
        (0, number) => Ok(number),
        (1, number) => Ok(-number),
        _ => Err(Error::Damaged),
    }
}

pub fn int_bytes(number: i64) -> [u8; 5] {
    let [a, b, c, d] = (number.unsigned_abs() as u32).to_le_bytes();
    [u8::from(number < 0), a, b, c, d]
}

fn int(source: &mut dyn Read) -> Result<i64, Error> {
    int_from(array(source)?)
}

fn text(source: &mut dyn Read) -> Result<Vec<u8>, Error> {
    optional_text(source).map(Option::unwrap_or_default)
}

/// A negative length means that there is no text.
fn optional_text(source: &mut dyn Read) -> Result<Option<Vec<u8>>, Error> {
    let length = u64::try_from(int(source)?).ok();
    length.map(|length| bytes(source, length)).transpose()
}

fn array<const N: usize>(source: &mut dyn Read) -> Result<[u8; N], Error> {
    bytes(source, N as u64)?.try_into().map_err(|_| Error::Damaged)
}

/// Reads `length` bytes. The buffer grows only as bytes arrive, because a damaged archive may give a huge `length`.
fn bytes(source: &mut dyn Read, length: u64) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    let found = source.take(length).read_to_end(&mut bytes).map_err(Error::Io)?;
    match length - found as u64 {
        0 => Ok(bytes),
        missing => Err(Error::Short(missing)),
    }
}
