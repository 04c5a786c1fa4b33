//! Reads the new lines of PostgreSQL's log files, and notices files that were removed, truncated or rewritten.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::line::Line;
use crate::installation::logs::is_log_name;

/// How many bytes one call of `Cursor::advance` reads. The call exceeds this limit to finish its last line.
const ROUND_BYTES: u64 = 2 << 20;
pub(super) const LINE_BYTES_MAX: u64 = 16 << 20;
/// If a line exceeds `LINE_BYTES_MAX`, only this many bytes from its start are kept.
const START_BYTES: usize = 4_096;
const TAIL_BYTES: u64 = 256;

/// How far each log file has been read. Each file needs its own position, because a new file does not always sort
/// last: the file names are timestamps, and the clock may be set back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor(BTreeMap<String, Position>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Position {
    offset: u64,
    /// A checksum of the bytes before `offset`.
    tail: Option<u32>,
    /// True once PostgreSQL has closed the file and all of it has been read.
    is_finished: bool,
    last_ms: i64,
    /// When a file is read again, lines up to this time are skipped because they were already recorded.
    skip_until_ms: i64,
}

/// The result of one read.
#[derive(Default)]
pub(super) struct Batch {
    /// The lines in order. An `Err` marks a place where lines were lost, and holds the reason.
    pub lines: Vec<Result<Line, String>>,
    pub has_more: bool,
    bytes: u64,
}

impl Cursor {
    /// A cursor at the end of every file that is in the folder now.
    pub(super) fn at_end(folder: &Path) -> Cursor {
        let positions = names(folder).unwrap_or_default().into_iter().map(|name| {
            let position = Position {
                offset: fs::metadata(folder.join(&name)).map_or(0, |file| file.len()),
                is_finished: true,
                ..Position::default()
            };
            (name, position)
        });
        Cursor(positions.collect())
    }

    pub(super) fn has_finished(&self, name: &str, bytes: u64) -> bool {
        let position = self.0.get(name);
        position.is_some_and(|position| position.is_finished && position.offset >= bytes)
    }

    /// Reads the new lines. The caller must first read PostgreSQL's `current_logfiles` and pass its text as `current`.
    pub(super) fn advance(&mut self, folder: &Path, current: &str) -> io::Result<Batch> {
        let (found, mut batch) = (names(folder)?, Batch::default());
        // The files are missing while the data directory is being replaced. They come back with the new directory.
        if found.is_empty() && (!folder.parent().is_some_and(Path::exists) || !names(folder)?.is_empty()) {
            return Ok(batch);
        }
        let names = found;
        self.0.retain(|name, position| {
            let is_there = names.contains(name);
            if !is_there && !position.is_finished {
                batch.lines.push(Err(format!("{name} was removed before all of it was read")));
            }
            is_there
        });
        // Track every file, even if this call does not get to read it, so that its removal is noticed.
        for name in &names {
            self.0.entry(name.clone()).or_default();
        }
        for (name, position) in &mut self.0 {
            let is_closed = names.last() != Some(name) && !current.contains(name.as_str());
            match position.read(&folder.join(name), name, is_closed, &mut batch) {
                // The next call reports the removal.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
            if batch.has_more {
                break;
            }
        }
        Ok(batch)
    }
}

impl Position {
    fn read(&mut self, path: &Path, name: &str, is_closed: bool, batch: &mut Batch) -> io::Result<()> {
        if fs::metadata(path)?.len() == self.offset {
            self.is_finished = is_closed;
            return Ok(());
        }
        let file = File::open(path)?;
        let found = tail(&file, self.offset);
        if found.is_none() || self.tail.is_some_and(|known| Some(known) != found) {
            batch.lines.push(Err(format!("{name} was truncated or rewritten")));
            (self.offset, self.skip_until_ms) = (0, self.last_ms);
        }
        let mut reader = BufReader::new(&file);
        reader.seek(SeekFrom::Start(self.offset))?;
        while !batch.has_more {
            let (bytes, length, is_complete) = next_line(&mut reader)?;
            // PostgreSQL may still be writing the rest of the line.
            if length == 0 || !is_complete && !is_closed {
                break;
            }
            let why = || format!("{name} has a line that is damaged or too long");
            match Line::parse(&bytes).or_else(|| Line::parse_start(&bytes, why())) {
                Some(line) if line.time_ms <= self.skip_until_ms => {}
                Some(line) => {
                    (self.last_ms, self.skip_until_ms) = (line.time_ms, 0);
                    batch.lines.push(Ok(line));
                }
                None => batch.lines.push(Err(why())),
            }
            self.offset += length;
            batch.bytes += length;
            batch.has_more = batch.bytes >= ROUND_BYTES;
        }
        self.tail = tail(&file, self.offset);
        self.is_finished = is_closed && !batch.has_more;
        Ok(())
    }
}

/// Returns the next line (only its start if it is too long), its full length, and whether it ends in a newline.
fn next_line(reader: &mut impl BufRead) -> io::Result<(Vec<u8>, u64, bool)> {
    let (mut bytes, mut start, mut length) = (Vec::new(), None, 0);
    loop {
        bytes.clear();
        let read = reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes)? as u64;
        length += read;
        let is_complete = bytes.ends_with(b"\n");
        if is_complete || read < LINE_BYTES_MAX {
            // Return only the start of an overlong line. The rest is text from a client, and could be mistaken for a
            // separate log line.
            return Ok((start.unwrap_or(bytes), length, is_complete));
        }
        start.get_or_insert_with(|| bytes[..START_BYTES].to_vec());
    }
}

/// A checksum of the last bytes before `offset`. `None` if the file is shorter than `offset`.
fn tail(file: &File, offset: u64) -> Option<u32> {
    let length = offset.min(TAIL_BYTES);
    let mut bytes = vec![0; length as usize];
    file.read_exact_at(&mut bytes, offset - length).ok()?;
    Some(crc32c::crc32c(&bytes))
}

fn names(folder: &Path) -> io::Result<BTreeSet<String>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        entries => entries?,
    };
    let mut names = BTreeSet::new();
    for entry in entries {
        let name = entry?.file_name().into_string().ok();
        names.extend(name.filter(|name| is_log_name(name) && name.ends_with(".json")));
    }
    Ok(names)
}
