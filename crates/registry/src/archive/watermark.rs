//! The durable watermark: the revision up to which the archive has been flushed to disk.
//!
//! The watermark has its own file, separate from the archive's sled database. If that database loses its newest
//! revisions, the node detects the loss by comparing the database's last revision with the watermark.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use reeve_storage::files::AtomicWrite;

const NAME: &str = "durable";

/// The path of the watermark's file.
fn path(dir: &Path) -> PathBuf {
    let own = dir.join(NAME);
    if own.is_dir() { own.join("revision") } else { own }
}

/// Replaces the watermark's file with a folder of the same name, so that older releases refuse to open the archive.
///
/// A release that predates the block file cannot read the newer storage format. It would mistake that format for
/// damage and quarantine the archive. With a folder in place of the file, such a release fails to read the watermark,
/// and stops without changing anything.
pub(super) fn shut_out_earlier_programs(dir: &Path) -> io::Result<()> {
    let own = dir.join(NAME);
    if !own.is_dir() {
        // A crash between these steps leaves no watermark. That is safe, because a missing watermark is read as 0.
        let mark = read(dir)?.unwrap_or_default();
        if own.exists() {
            fs::remove_file(&own)?;
        }
        fs::create_dir(&own)?;
        write(dir, mark)?;
    }
    File::open(dir)?.sync_all()
}

/// Reads the watermark, which is 0 in a new archive. Returns `Ok(Err(message))` if the file's checksum is wrong.
pub(super) fn read(dir: &Path) -> io::Result<Result<u64, String>> {
    let path = path(dir);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Ok(0)),
        Err(error) => return Err(error),
    };
    let text = String::from_utf8_lossy(&bytes);
    let read = text.trim_end_matches('\n').split_once(' ').and_then(|(revision, sum)| {
        let is_complete = sum == sum_of(revision);
        is_complete.then(|| revision.parse().ok()).flatten()
    });
    Ok(read.ok_or_else(|| {
        format!("{} is damaged: checksum mismatch in its {} bytes", path.display(), bytes.len())
    }))
}

/// Writes the watermark, and syncs it to disk.
pub(super) fn write(dir: &Path, revision: u64) -> io::Result<()> {
    let path = path(dir);
    let revision = revision.to_string();
    AtomicWrite::new(&path).mode(0o666).write(format!("{revision} {}\n", sum_of(&revision)).as_bytes())
}

fn sum_of(revision: &str) -> String {
    format!("{:08x}", crc32c::crc32c(revision.as_bytes()))
}
