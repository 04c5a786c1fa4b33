//! Checks the end of the log for corruption. The check runs before `raft-log` opens the log, because `raft-log` would
//! truncate any unreadable data.
//!
//! A crash can leave the data after the last flush incomplete. The file may be too short, a record may be partial, or
//! unwritten sectors may read as zeros between written sectors. Unflushed data was never acknowledged, so this module
//! truncates it.
//!
//! Any other unreadable data was corrupted after it was written. In that case the disk has lost acknowledged entries,
//! and the node must not start.
//!
//! The caller afterwards compares the log with the durable watermark (the last entry recorded as flushed), to confirm
//! that the truncation removed nothing durable.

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
use crate::threads::yield_cpu;

/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;
/// `check` pauses each time it has read or decrypted this many bytes.
const BYTES_AT_ONCE: usize = 128 << 10;
/// While the log is open, a write to its newest file may be in progress. So that file counts as damaged only after this
/// many reads have failed, with a delay of `WRITTEN_NOW` between them.
const WRITTEN_NOW_TRIES: usize = 5;
const WRITTEN_NOW: Duration = Duration::from_millis(200);

/// Truncates incomplete writes that a crash left behind, and fails on any other damage.
pub(crate) fn mend(folder: &Path) -> io::Result<()> {
    let mut files = chunks(folder)?;
    // `raft-log` discards a file that has no complete first record.
    // The previous file then becomes the end of the log, so check that file in the same way.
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
    // Earlier files were complete before the last one was started, so they must be readable to the end.
    files.iter().try_for_each(|path| {
        let bytes = read(path)?;
        match odd(path, &bytes, readable(&bytes)) {
            Some(odd) => Err(io::Error::new(io::ErrorKind::InvalidData, format!("{}; {REJOIN}", odd.why))),
            None => Ok(()),
        }
    })
}

/// Reads a file from the disk, bypassing the page cache.
///
/// The node treats the result as durable. The page cache cannot be trusted for this, because after a failed or missing
/// flush it can hold data that never reached the disk.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = fs::File::open(path)?;
    file.sync_data()?;
    fadvise(&file, 0, None, Advice::DontNeed)?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Rereads every file of an open log and decrypts every entry.
///
/// The `rest` callback receives the number of bytes checked since its last call, and can abort the check with an
/// error. The `damaged` callback receives a description of each damaged file.
pub(crate) fn check(
    folder: &Path,
    sealer: &EnvelopeKey,
    mut rest: impl FnMut(u64) -> io::Result<()>,
    mut damaged: impl FnMut(String),
) -> io::Result<()> {
    let files = chunks(folder)?;
    for (at, path) in files.iter().enumerate() {
        // A record that is being written looks incomplete for a moment. Real damage stays at the same offset.
        let is_written = at + 1 == files.len();
        let tries = if is_written { WRITTEN_NOW_TRIES } else { 1 };
        let (mut first, mut last) = (None, None);
        for number in 0..tries {
            let checked = match read_in_pieces(path) {
                Ok(bytes) => unreadable(path, &bytes, sealer, &mut rest)?,
                // The file was purged after it was listed.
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
        // Ignore a file that was purged during the read.
        // `disk/old_segments.rs` shrinks purged files, which makes them look damaged.
        let odd = last.filter(|odd| first == Some(odd.at) && path.exists());
        odd.map(|odd| odd.why).into_iter().for_each(&mut damaged);
    }
    Ok(())
}

/// Reads a file in pieces, and yields the CPU between them.
/// A single large read would occupy the CPU for longer than a log write takes, and could delay writes.
fn read_in_pieces(path: &Path) -> io::Result<Vec<u8>> {
    let file = fs::File::open(path)?;
    let mut bytes = Vec::with_capacity(usize::try_from(file.metadata()?.len()).unwrap_or_default());
    while (&file).take(BYTES_AT_ONCE as u64).read_to_end(&mut bytes)? == BYTES_AT_ONCE {
        yield_cpu();
    }
    Ok(bytes)
}

/// Finds the first record that cannot be decoded or decrypted in a file of an open log.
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
                "{} holds an entry (index {index}, at byte {at}) that cannot be decrypted: it is damaged, or was \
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

/// The offset of an unreadable record, and a message about it.
struct UnreadableRecord {
    at: usize,
    why: String,
}

/// Reports damage if the file has more bytes after `at`, the offset where its readable records end.
fn odd(path: &Path, bytes: &[u8], at: usize) -> Option<UnreadableRecord> {
    let all = bytes.len();
    (at < all).then(|| UnreadableRecord {
        at,
        why: format!("{} cannot be read at byte {at} of {all}: it is damaged", path.display()),
    })
}

/// Examines the bytes after the last complete record. Returns `None` if a crash can explain them.
/// Otherwise returns the reason why they count as damage.
fn damage(bytes: &[u8], end: usize) -> Option<String> {
    let is_cut_short = is_cut_short(&bytes[end..]);
    let next = record_behind(bytes, end);
    if has_lost_sector(bytes, end, next.unwrap_or(bytes.len())) {
        return None;
    }
    match next {
        Some(at) => Some(format!("and has an intact record after it at byte {at}")),
        None if is_cut_short => None,
        None => Some("and the record there was not cut short by a crash".to_owned()),
    }
}

/// Truncates the file at `end`, so that `raft-log` finds only complete records.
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
    // The names are zero-padded, so they sort in log order.
    files.sort();
    Ok(files)
}

/// The offset of the first unreadable record, or the length of `bytes` if all are readable.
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
    // Every record begins with a four-byte number that gives its type. There are six types.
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

/// Whether a sector between `from` and `to` reads as zeros, which means that it never reached the disk.
/// In the first sector, the bytes before `from` are skipped, because an earlier flush wrote them.
fn has_lost_sector(bytes: &[u8], from: usize, to: usize) -> bool {
    let first = from / SECTOR_BYTES;
    let last = to.div_ceil(SECTOR_BYTES);
    (first..last).any(|sector| {
        let begins = (sector * SECTOR_BYTES).max(from);
        let ends = ((sector + 1) * SECTOR_BYTES).min(bytes.len());
        begins < ends && bytes[begins..ends].iter().all(|byte| *byte == 0)
    })
}
