//! Copies the rows and large objects of a custom, directory or tar archive.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;

use flate2::read::MultiGzDecoder;
use reeve_schema::lexer::{Class, Lexer};
use reeve_schema::pg_dump::{self, Blocks};

use super::input::{Reader, buffered};
use super::toc::{self, Entry, Toc};
use super::writer::{LARGE_OBJECTS_BLOCK, ROWS_BLOCK, Writer};
use super::{Encoding, cut_short, invalid, names};

/// Copies the data blocks of a custom archive. `reader` must be positioned at the end of the table of contents.
pub(super) fn copy_custom(
    toc: &Toc,
    entries: &[Entry],
    reader: Reader,
    writer: &mut Writer<'_>,
) -> io::Result<()> {
    let with_data = entries.iter().filter(|entry| entry.has_data);
    let mut pending: HashMap<i64, &Entry> = with_data.map(|entry| (entry.id, entry)).collect();
    let blocks = Blocks::new(toc.compression);
    let mut source = Source { reader, blocks };
    while !pending.is_empty() {
        let (block, id) = source.decode(Blocks::start)?;
        let entry = pending.remove(&id).ok_or_else(toc::damaged)?;
        writer.begin(block, id)?;
        if block == ROWS_BLOCK {
            copy_rows(entry, toc.encoding, &mut source.data(), writer)?;
            continue;
        }
        loop {
            let oid = source.decode(Blocks::int)?;
            writer.int(oid)?;
            if oid == 0 {
                break;
            }
            io::copy(&mut source.data(), writer)?;
            writer.end()?;
        }
    }
    // Read the rest of the stream, because a failure of pg_dump or gzip shows only at the end of the stream. Leftover
    // bytes are not an error: `pg_dump > FILE` may append a second table of contents.
    io::copy(&mut source.reader, &mut io::sink()).map(drop)
}

/// Receives a table's rows, or a large object with its OID. It need not read all of them.
pub(super) type Visit<'a> = dyn FnMut(&Entry, Option<u32>, &mut dyn BufRead) -> io::Result<()> + 'a;

/// Like [`copy_custom`], but passes the unconverted data to `visit`.
pub(super) fn read_custom(
    toc: &Toc,
    entries: &[Entry],
    reader: Reader,
    visit: &mut Visit<'_>,
) -> io::Result<()> {
    let with_data = entries.iter().filter(|entry| entry.has_data);
    let mut pending: HashMap<i64, &Entry> = with_data.map(|entry| (entry.id, entry)).collect();
    let mut source = Source { reader, blocks: Blocks::new(toc.compression) };
    let mut read = |source: &mut Source, entry: &Entry, large_object: Option<u32>| -> io::Result<()> {
        let mut data = source.data();
        visit(entry, large_object, &mut data)?;
        io::copy(&mut data, &mut io::sink()).map(drop)
    };
    while !pending.is_empty() {
        let (block, id) = source.decode(Blocks::start)?;
        let entry = pending.remove(&id).ok_or_else(toc::damaged)?;
        if block == ROWS_BLOCK {
            read(&mut source, entry, None)?;
            continue;
        }
        loop {
            match source.decode(Blocks::int)? {
                0 => break,
                // The archive holds an OID as a signed number.
                oid => read(&mut source, entry, Some(oid as u32))?,
            }
        }
    }
    io::copy(&mut source.reader, &mut io::sink()).map(drop)
}

pub(super) fn copy_files(
    toc: &Toc,
    entries: &[Entry],
    files: &Files,
    writer: &mut Writer<'_>,
) -> io::Result<()> {
    let mut large_objects = None;
    for entry in entries.iter().filter(|entry| entry.has_data) {
        if entry.kind != "BLOBS" {
            writer.begin(ROWS_BLOCK, entry.id)?;
            // The archive does not record a file's length. But pg_dump writes two empty lines after a table's last
            // INSERT statement, so a file of INSERTs that lacks these lines is truncated.
            let empty_lines = copy_rows(entry, toc.encoding, &mut files.open(&entry.file)?, writer)?;
            if entry.copy.is_empty() && empty_lines < 2 {
                return Err(incomplete(entry));
            }
            continue;
        }
        let copied = large_objects.get_or_insert(0);
        writer.begin(LARGE_OBJECTS_BLOCK, entry.id)?;
        // Try both possible names of the file that lists the large objects. `entry.file` cannot be used, because in a
        // tar archive it names a file that pg_dump never writes.
        let lists = [format!("blobs_{}.toc", entry.id), "blobs.toc".to_owned()];
        let list = files.open(&lists[0]).or_else(|_| files.open(&lists[1]))?;
        for line in list.lines() {
            let line = line?;
            let (oid, file) = line.split_once(' ').ok_or_else(toc::damaged)?;
            // The archive holds an OID as a signed number.
            let oid: u32 = oid.parse().map_err(|_| toc::damaged())?;
            writer.int(oid.cast_signed().into())?;
            io::copy(&mut files.open(file)?, writer)?;
            writer.end()?;
            *copied += 1;
        }
        writer.int(0)?;
    }
    let definitions = entries.iter().filter(|entry| entry.kind.starts_with("BLOB"));
    let defined = definitions.map(|entry| entry.definition.matches("lo_create(").count());
    match large_objects {
        Some(copied) if copied < defined.sum::<usize>() => {
            Err(invalid("the dump's list of large objects is incomplete; make the dump again".to_owned()))
        }
        _ => Ok(()),
    }
}

fn incomplete(entry: &Entry) -> io::Error {
    invalid(format!("the rows of table {} are incomplete; make the dump again", entry.qualified_name()))
}

/// Copies one table's rows, converted to UTF-8. Returns the number of trailing empty lines. Lines inside a quoted
/// string or name do not count.
///
/// Each line is converted separately. This is safe, because no encoding uses the line feed byte inside a multibyte
/// character.
fn copy_rows(
    entry: &Entry,
    encoding: Encoding,
    rows: &mut dyn BufRead,
    writer: &mut Writer<'_>,
) -> io::Result<usize> {
    let (mut line, mut number, mut has_end) = (Vec::new(), 0, entry.copy.is_empty());
    let (mut quote, mut empty_lines) = (String::new(), 0);
    while rows.read_until(b'\n', &mut line)? > 0 {
        number += 1;
        has_end |= line == b"\\.\n";
        empty_lines = match line == b"\n" && quote.is_empty() {
            true => empty_lines + 1,
            false => 0,
        };
        match encoding.decode(&line) {
            Some(text) if entry.copy.is_empty() => {
                let sql = match quote.is_empty() {
                    true => names::insert(&text, &entry.schema),
                    false => text.into_owned(),
                };
                writer.write_all(sql.as_bytes())?;
                quote = open_quote(&format!("{quote}{sql}")).unwrap_or_default();
            }
            Some(text) => writer.write_all(text.as_bytes())?,
            None => writer.refuse(&entry.qualified_name(), number, encoding),
        }
        line.clear();
    }
    if !has_end {
        return Err(incomplete(entry));
    }
    writer.end().map(|()| empty_lines)
}

/// If `sql` ends inside a quoted string or name, returns the opening quote with any prefix, such as `E'`.
fn open_quote(sql: &str) -> Option<String> {
    let open = Lexer::new(sql).find(|token| token.class == Class::Unterminated)?;
    Some(open.text[..=open.text.find(['\'', '"'])?].to_owned())
}

/// The blocks of a custom archive.
struct Source {
    reader: Reader,
    blocks: Blocks,
}

impl Source {
    /// Feeds input to a method of [`Blocks`] until that method returns a result.
    fn decode<T>(
        &mut self,
        mut step: impl FnMut(&mut Blocks, &mut &[u8]) -> Result<Option<T>, pg_dump::Error>,
    ) -> io::Result<T> {
        loop {
            let mut rest = self.reader.fill_buf()?;
            let length = rest.len();
            let result = step(&mut self.blocks, &mut rest).map_err(toc::refusal)?;
            let used = length - rest.len();
            self.reader.consume(used);
            match result {
                Some(result) => return Ok(result),
                None if length == 0 => return Err(cut_short()),
                None => {}
            }
        }
    }

    /// A reader for one table's rows or for one large object. The caller must read it to its end.
    fn data(&mut self) -> BufReader<Data<'_>> {
        BufReader::new(Data { source: self, decoded: Cursor::default(), has_more: true })
    }
}

struct Data<'a> {
    source: &'a mut Source,
    decoded: Cursor<Vec<u8>>,
    has_more: bool,
}

impl Read for Data<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.has_more && self.decoded.fill_buf()?.is_empty() {
            self.decoded.set_position(0);
            let (decoded, wanted) = (self.decoded.get_mut(), out.len());
            decoded.clear();
            self.has_more = self.source.decode(|blocks, input| blocks.read(input, decoded, wanted))?;
        }
        self.decoded.read(out)
    }
}

/// The files of a directory dump or a tar dump. Both formats contain the same files.
pub(super) enum Files {
    Folder(PathBuf),
    /// A tar file, and a map from each member's base name to its offset and size.
    Tar(File, HashMap<String, (u64, u64)>),
}

impl Files {
    pub(super) fn of_tar(mut file: File) -> io::Result<Files> {
        let size = file.metadata()?.len();
        file.rewind()?;
        let mut members = HashMap::new();
        for member in tar::Archive::new(&file).entries_with_seek()? {
            let member = member.map_err(|_| toc::damaged())?;
            let (offset, path) = (member.raw_file_position(), member.path()?);
            if offset.saturating_add(member.size()) > size {
                return Err(cut_short());
            }
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            let is_toc = name == "toc.dat";
            if members.insert(name, (offset, member.size())).is_some() && is_toc {
                return Err(invalid("the tar file holds several dumps; unpack it, and import only one dump"));
            }
        }
        Ok(Files::Tar(file, members))
    }

    /// Opens a file. The files of a tar archive share one read position, so the caller must read each file to its end
    /// before opening the next. A `.toc` file is an exception, because this method reads all of it into memory.
    pub(super) fn open(&self, name: &str) -> io::Result<Reader> {
        if let Some(mut file) = self.find(name)? {
            if name.ends_with(".toc") {
                let mut list = Vec::new();
                file.read_to_end(&mut list)?;
                return Ok(Box::new(Cursor::new(list)));
            }
            Ok(buffered(file))
        } else if let Some(file) = self.find(&format!("{name}.gz"))? {
            Ok(buffered(MultiGzDecoder::new(file)))
        } else if let Some(file) = self.find(&format!("{name}.zst"))? {
            Ok(buffered(zstd::Decoder::new(file)?))
        } else if self.find(&format!("{name}.lz4"))?.is_some() {
            Err(toc::lz4())
        } else if name == "toc.dat" {
            Err(invalid("the dump has no toc.dat, so pg_dump did not write it"))
        } else {
            Err(invalid(format!("the dump's file {name:.40} is missing")))
        }
    }

    fn find(&self, name: &str) -> io::Result<Option<Box<dyn Read + Send>>> {
        // A dump must not be able to make this program upload other local files.
        if name.contains('/') {
            return Err(toc::damaged());
        }
        match self {
            Files::Folder(folder) => match File::open(folder.join(name)) {
                Ok(file) => Ok(Some(Box::new(file))),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                Err(error) => Err(error),
            },
            Files::Tar(file, members) => {
                let Some(&(offset, size)) = members.get(name) else {
                    return Ok(None);
                };
                let mut file = file.try_clone()?;
                file.seek(SeekFrom::Start(offset))?;
                Ok(Some(Box::new(file.take(size))))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn insert_text_inside_a_quoted_string_does_not_get_a_schema() {
        let rows = |schema: &str| {
            let insert = format!("INSERT INTO {schema}\"it's\" VALUES");
            format!("{insert} ('a\nINSERT INTO b \"\n''c');\n{insert} (1);\n")
        };
        let entry = Entry { schema: "s".to_owned(), ..Entry::default() };
        let (encoding, mut out) = (Encoding::choose(None, None).unwrap(), Vec::<u8>::new());
        let given = rows("");
        copy_rows(&entry, encoding, &mut given.as_bytes(), &mut Writer::new(&mut out)).unwrap();
        // Skip the length field before the rows, and the zero length that ends the block. Each takes 5 bytes.
        assert_eq!(String::from_utf8_lossy(&out[5..out.len() - 5]), rows("\"s\"."));
    }
}
