//! Copies the rows and large objects of a custom, directory or tar archive.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;

use flate2::read::{MultiGzDecoder, ZlibDecoder};

use super::input::{Reader, buffered};
use super::toc::{self, Compression, Entry, Toc};
use super::writer::{LARGE_OBJECTS_BLOCK, ROWS_BLOCK, Writer};
use super::{Encoding, cut_short, invalid, names};

/// `reader` is at the end of the table of contents.
pub(super) fn copy_custom(
    toc: &Toc,
    entries: &[Entry],
    mut reader: Reader,
    writer: &mut Writer<'_>,
) -> io::Result<()> {
    let with_data = entries.iter().filter(|entry| entry.has_data);
    let mut pending: HashMap<i64, &Entry> = with_data.map(|entry| (entry.id, entry)).collect();
    while !pending.is_empty() {
        let block = *reader.fill_buf()?.first().ok_or_else(cut_short)?;
        reader.consume(1);
        let entry = pending.remove(&toc::int(&mut reader)?).ok_or_else(toc::damaged)?;
        writer.begin(block, entry.id)?;
        match block {
            ROWS_BLOCK => {
                in_chunks(&mut reader, toc.compression, |rows| {
                    copy_rows(entry, toc.encoding, rows, writer)
                })?;
            }
            LARGE_OBJECTS_BLOCK => loop {
                let oid = toc::int(&mut reader)?;
                writer.int(oid)?;
                if oid == 0 {
                    break;
                }
                in_chunks(&mut reader, toc.compression, |bytes| {
                    io::copy(bytes, writer)?;
                    writer.end()
                })?;
            },
            _ => return Err(toc::damaged()),
        }
    }
    // `pg_dump > FILE` may append a second table of contents. A failed pg_dump or gzip shows only at the end.
    io::copy(&mut reader, &mut io::sink()).map(drop)
}

pub(super) fn copy_files(
    toc: &Toc,
    entries: &[Entry],
    files: &Files,
    writer: &mut Writer<'_>,
) -> io::Result<()> {
    for entry in entries.iter().filter(|entry| entry.has_data) {
        if entry.kind != "BLOBS" {
            writer.begin(ROWS_BLOCK, entry.id)?;
            copy_rows(entry, toc.encoding, &mut files.open(&entry.file)?, writer)?;
            continue;
        }
        writer.begin(LARGE_OBJECTS_BLOCK, entry.id)?;
        // A tar archive's entry names a file that is never written.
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
        }
        writer.int(0)?;
    }
    Ok(())
}

/// No encoding has a line feed inside a character, so each line is converted by itself.
fn copy_rows(
    entry: &Entry,
    encoding: Encoding,
    rows: &mut dyn BufRead,
    writer: &mut Writer<'_>,
) -> io::Result<()> {
    let (mut line, mut number, mut has_end) = (Vec::new(), 0, entry.copy.is_empty());
    let mut is_in_string = false;
    while rows.read_until(b'\n', &mut line)? > 0 {
        number += 1;
        has_end |= line == b"\\.\n";
        match encoding.decode(&line) {
            Some(text) if entry.copy.is_empty() && !is_in_string => {
                writer.write_all(names::insert(&text, &entry.schema).as_bytes())?;
            }
            Some(text) => writer.write_all(text.as_bytes())?,
            None => writer.refuse(&entry.qualified_name(), number, encoding),
        }
        if entry.copy.is_empty() {
            is_in_string ^= line.iter().filter(|byte| **byte == b'\'').count() % 2 == 1;
        }
        line.clear();
    }
    if !has_end {
        return Err(invalid(format!(
            "the rows of table {} are incomplete; make the dump again",
            entry.qualified_name()
        )));
    }
    writer.end()
}

/// Lets `read` have one table's rows or one large object, and goes on to their end.
fn in_chunks(
    source: &mut Reader,
    compression: Compression,
    read: impl FnOnce(&mut dyn BufRead) -> io::Result<()>,
) -> io::Result<()> {
    let mut chunks = Chunks {
        source,
        left: Some(0),
    };
    match compression {
        Compression::Zlib => read(&mut BufReader::new(ZlibDecoder::new(&mut chunks)))?,
        Compression::Zstd => read(&mut BufReader::new(zstd::Decoder::new(&mut chunks)?))?,
        Compression::None => read(&mut BufReader::new(&mut chunks))?,
    }
    io::copy(&mut chunks, &mut io::sink()).map(drop)
}

/// Joins chunks that each begin with their length, up to one of length 0.
struct Chunks<'a> {
    source: &'a mut Reader,
    /// Of the present chunk; `None` after the last.
    left: Option<usize>,
}

impl Read for Chunks<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.left == Some(0) {
            let length = usize::try_from(toc::int(self.source)?).map_err(|_| toc::damaged())?;
            self.left = Some(length).filter(|length| *length > 0);
        }
        let Some(left) = self.left else {
            return Ok(0);
        };
        let length = left.min(out.len());
        self.source.read_exact(&mut out[..length])?;
        self.left = Some(left - length);
        Ok(length)
    }
}

/// The files of a directory dump. A tar dump has the same ones.
pub(super) enum Files {
    Folder(PathBuf),
    /// With the offset and size of each file, by its name without folders.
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
            let name = path
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            let is_toc = name == "toc.dat";
            if members.insert(name, (offset, member.size())).is_some() && is_toc {
                return Err(invalid("it holds several dumps; unpack it, and import one"));
            }
        }
        Ok(Files::Tar(file, members))
    }

    /// A tar archive's files share one position, so each but a list is read to its end before the next is opened.
    pub(super) fn open(&self, name: &str) -> io::Result<Reader> {
        if let Some(mut file) = self.find(name)? {
            if name.ends_with(".toc") {
                let mut list = Vec::new();
                file.read_to_end(&mut list)?;
                return Ok(Box::new(io::Cursor::new(list)));
            }
            Ok(buffered(file))
        } else if let Some(file) = self.find(&format!("{name}.gz"))? {
            Ok(buffered(MultiGzDecoder::new(file)))
        } else if let Some(file) = self.find(&format!("{name}.zst"))? {
            Ok(buffered(zstd::Decoder::new(file)?))
        } else if self.find(&format!("{name}.lz4"))?.is_some() {
            Err(toc::lz4())
        } else if name == "toc.dat" {
            Err(invalid("it has no toc.dat, so pg_dump did not write it"))
        } else {
            Err(invalid(format!("its file {name:.40} is missing")))
        }
    }

    fn find(&self, name: &str) -> io::Result<Option<Box<dyn Read + Send>>> {
        // A dump must not make this program send other files of this machine.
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
