//! Stores the load history on disk. Each five-minute interval has its own file, so that a save usually writes only one
//! file.
//!
//! `NUMBER.samples` holds a format byte, a CRC-32C of the rest, and the points as MessagePack.

use std::path::{Path, PathBuf};
use std::{fs, io};

use reeve_host::disk;
use tracing::warn;

use super::ring::{Interval, Ring};

const FORMAT: u8 = 1;
const SUFFIX: &str = ".samples";

/// Reads all files. If a file is unreadable, its five minutes of samples are lost, and the next save deletes the file.
/// Keeping the file is not safe: if a tenant were erased later, its samples could not be removed from the file.
pub(super) fn load(folder: &Path) -> Ring {
    let (mut ring, mut unreadable) = (Ring::default(), 0);
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let Some(number) = name.to_str().and_then(number_of) else {
            continue;
        };
        match fs::read(entry.path()).ok().and_then(|bytes| decode(&bytes, number)) {
            Some(interval) => ring.insert(interval),
            None => {
                ring.mark_changed(number);
                unreadable += 1;
            }
        }
    }
    if unreadable > 0 {
        warn!(folder = %folder.display(), files = unreadable, "cannot read part of the load history; charts have gaps there");
    }
    ring
}

/// Writes an interval's file, or removes it if the interval has no points.
pub(super) fn save(folder: &Path, number: u64, interval: &Interval) -> io::Result<()> {
    if interval.is_empty() {
        return match fs::remove_file(path(folder, number)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
    }
    let body = rmp_serde::to_vec(interval).map_err(io::Error::other)?;
    let mut bytes = vec![FORMAT];
    bytes.extend(crc32c::crc32c(&body).to_le_bytes());
    bytes.extend(body);
    disk::write_durably(&path(folder, number), &bytes)
}

fn decode(bytes: &[u8], number: u64) -> Option<Interval> {
    let (checksum, body) = bytes.strip_prefix(&[FORMAT])?.split_first_chunk::<4>()?;
    if u32::from_le_bytes(*checksum) != crc32c::crc32c(body) {
        return None;
    }
    let interval: Interval = rmp_serde::from_slice(body).ok()?;
    let is_named_right = interval.iter().all(|(_, point)| point.interval() == number);
    is_named_right.then_some(interval)
}

fn path(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("{number}{SUFFIX}"))
}

fn number_of(name: &str) -> Option<u64> {
    name.strip_suffix(SUFFIX)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::release_data;

    #[test]
    fn the_files_of_release_0_3_open() {
        let mut ring = load(&release_data::agent_folder("vn-1").path().join("history"));
        assert!(ring.changed().is_empty(), "a file cannot be read");
        let interval = ring.take(5_996_312);
        let points: Vec<_> = interval
            .iter()
            .map(|(tenant, point)| (tenant.is_some(), point.samples, point.size_bytes))
            .collect();
        assert_eq!(
            points,
            [(false, 9, Some(23_353_397)), (true, 6, Some(7_847_271)), (true, 4, Some(7_847_271))]
        );
    }
}
