//! Checks the end of the log for corruption before `raft-log` opens it and truncates what is unreadable.
//!
//! A crash leaves three traces behind the last flush: a file that is too short, a record cut off, and sectors that
//! never reached the disk and read as zeros, while later ones did. All of that was promised to nobody and is cut
//! off. Whatever else cannot be read was changed after it was written: the disk has lost what was acknowledged,
//! and this node must not go on with less. (That the cut takes nothing that was durable, the mark checks next.)

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_log::codeq::Decode;
use raft_log::{RaftLogAction, RaftLogRecord};
use reeve_storage::envelope::EnvelopeKey;
use rustix::fs::{Advice, fadvise};

use super::aad;
use super::wal::Wal;
use crate::data_dir::REJOIN;
use crate::threads::give_way;

/// What a disk writes whole or not at all.
const SECTOR_BYTES: usize = 512;
/// Read and opened between two rests.
const BYTES_AT_ONCE: usize = 128 << 10;
/// So often, and so far apart, the end of a log in use is read again before it counts as damaged.
const WRITTEN_NOW_TRIES: usize = 5;
const WRITTEN_NOW: Duration = Duration::from_millis(200);

/// Cuts off what a crash left behind, and refuses a log that was damaged otherwise.
pub(crate) fn mend(folder: &Path) -> io::Result<()> {
    let mut files = chunks(folder)?;
    // A file without a whole first record is dropped when the log opens: then the one before it is the last.
    while let Some(path) = files.pop() {
        let bytes = read(&path)?;
        let end = readable(&bytes);
        if let Some(why) = damage(&bytes, end) {
            let path = path.display();
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{path} cannot be read at byte {end}, {why}: it is damaged; {REJOIN}"),
            ));
        }
        cut(&path, &bytes, end)?;
        if end > 0 {
            break;
        }
    }
    // The earlier ones ended before this one began.
    files.iter().try_for_each(|path| {
        let bytes = read(path)?;
        match odd(path, &bytes, readable(&bytes)) {
            Some(odd) => Err(io::Error::new(io::ErrorKind::InvalidData, format!("{}; {REJOIN}", odd.why))),
            None => Ok(()),
        }
    })
}

/// Reads what is on the disk, and not what memory still holds of it: where a flush failed, or never came, the two differ,
/// and what is read here counts as durable.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = fs::File::open(path)?;
    file.sync_data()?;
    fadvise(&file, 0, None, Advice::DontNeed)?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads every file again while the log is in use, and opens every entry. `rest` is told how much was read, and may end
/// it; what is damaged is told.
pub(crate) fn check(
    folder: &Path,
    sealer: &EnvelopeKey,
    mut rest: impl FnMut(u64) -> io::Result<()>,
    mut damaged: impl FnMut(String),
) -> io::Result<()> {
    let files = chunks(folder)?;
    for (at, path) in files.iter().enumerate() {
        // What is written just now is half there, and whole a moment later: damage stays where it is.
        let is_written = at + 1 == files.len();
        let tries = if is_written { WRITTEN_NOW_TRIES } else { 1 };
        let (mut first, mut last) = (None, None);
        for number in 0..tries {
            let checked = match read_in_pieces(path) {
                Ok(bytes) => unreadable(path, &bytes, sealer, &mut rest)?,
                // It was purged meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                Err(error) => return Err(error),
            };
            if number == 0 {
                first = checked.as_ref().map(|odd| odd.at);
            }
            last = checked;
            if last.is_none() || !is_written {
                break;
            }
            std::thread::sleep(WRITTEN_NOW);
        }
        // One that was purged while it was read may have lost its end, too (`disk/old_segments.rs`).
        let odd = last.filter(|odd| first == Some(odd.at) && path.exists());
        odd.map(|odd| odd.why).into_iter().for_each(&mut damaged);
    }
    Ok(())
}

/// At once, a whole file would keep the processor for longer than a write takes.
fn read_in_pieces(path: &Path) -> io::Result<Vec<u8>> {
    let file = fs::File::open(path)?;
    let mut bytes = Vec::with_capacity(usize::try_from(file.metadata()?.len()).unwrap_or_default());
    while (&file).take(BYTES_AT_ONCE as u64).read_to_end(&mut bytes)? == BYTES_AT_ONCE {
        give_way();
    }
    Ok(bytes)
}

/// Where a file of a log in use cannot be read, or an entry in it does not open.
fn unreadable(
    path: &Path,
    bytes: &[u8],
    sealer: &EnvelopeKey,
    rest: &mut impl FnMut(u64) -> io::Result<()>,
) -> io::Result<Option<UnreadableRecord>> {
    let (mut at, mut paused_at) = (0, 0);
    while at < bytes.len() {
        let mut left = &bytes[at..];
        let Ok(record) = RaftLogRecord::<Wal>::decode(&mut left) else {
            break;
        };
        if let RaftLogRecord::Action(RaftLogAction::Append((_, index), payload)) = &record
            && sealer.open(&aad(*index), payload).is_err()
        {
            let why = format!(
                "{} holds an entry {index} at byte {at} that cannot be decrypted: it is damaged, or was \
                 encrypted for another position",
                path.display()
            );
            return Ok(Some(UnreadableRecord { at, why }));
        }
        at = bytes.len() - left.len();
        if at - paused_at >= BYTES_AT_ONCE {
            rest((at - paused_at) as u64)?;
            paused_at = at;
        }
    }
    rest((bytes.len() - paused_at) as u64)?;
    Ok(odd(path, bytes, at))
}

/// Where a file cannot be read.
struct UnreadableRecord {
    at: usize,
    why: String,
}

/// Where its whole records end before the file does.
fn odd(path: &Path, bytes: &[u8], at: usize) -> Option<UnreadableRecord> {
    let all = bytes.len();
    (at < all).then(|| UnreadableRecord {
        at,
        why: format!("{} cannot be read at byte {at} of {all}: it is damaged", path.display()),
    })
}

/// Why what stands behind the last whole record is not what a crash leaves.
fn damage(bytes: &[u8], end: usize) -> Option<String> {
    let is_cut_short = is_cut_short(&bytes[end..]);
    let next = record_behind(bytes, end);
    if has_lost_sector(bytes, end, next.unwrap_or(bytes.len())) {
        return None;
    }
    match next {
        Some(at) => Some(format!("and has an intact record after it at byte {at}")),
        None if is_cut_short => None,
        None => Some("and no part of it is missing".to_owned()),
    }
}

/// Takes the rest away, so that what `raft-log` finds ends with a whole record.
fn cut(path: &Path, bytes: &[u8], end: usize) -> io::Result<()> {
    let torn = bytes.len() - end;
    if torn == 0 {
        return Ok(());
    }
    tracing::warn!(path = %path.display(), offset = end, bytes = torn, "discarding an incomplete write that a crash left at the end of the log");
    let file = fs::OpenOptions::new().write(true).open(path)?;
    file.set_len(end as u64)?;
    file.sync_all()
}

/// The files of a log, the oldest first.
pub(crate) fn chunks(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "wal") {
            files.push(path);
        }
    }
    // Their names are padded, so this is their order.
    files.sort();
    Ok(files)
}

/// Where the records that can be read from the beginning on end.
fn readable(bytes: &[u8]) -> usize {
    let mut rest = bytes;
    loop {
        let begins = bytes.len() - rest.len();
        if rest.is_empty() || RaftLogRecord::<Wal>::decode(&mut rest).is_err() {
            return begins;
        }
    }
}

fn record_behind(bytes: &[u8], broken: usize) -> Option<usize> {
    // Every record begins with one of six types, in four bytes.
    const TYPES: u32 = 6;
    (broken + 1..bytes.len()).find(|at| {
        let rest = &bytes[*at..];
        let kind = rest.first_chunk().map(|kind| u32::from_be_bytes(*kind));
        kind.is_some_and(|kind| kind < TYPES) && RaftLogRecord::<Wal>::decode(rest).is_ok()
    })
}

fn is_cut_short(mut rest: &[u8]) -> bool {
    let read = RaftLogRecord::<Wal>::decode(&mut rest);
    read.is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof)
}

/// Whether a sector between two places never reached the disk. What was flushed before `from` lies in the same
/// sector as what came after it, so only the part behind it counts.
fn has_lost_sector(bytes: &[u8], from: usize, to: usize) -> bool {
    let first = from / SECTOR_BYTES;
    let last = to.div_ceil(SECTOR_BYTES);
    (first..last).any(|sector| {
        let begins = (sector * SECTOR_BYTES).max(from);
        let ends = ((sector + 1) * SECTOR_BYTES).min(bytes.len());
        begins < ends && bytes[begins..ends].iter().all(|byte| *byte == 0)
    })
}
