//! Finds out which of the archive's files is damaged, because sled's errors do not always name the file.

use std::fs;
use std::io;
use std::path::Path;

use super::block_file;

/// How many bytes at the end of a sled file are excluded from the file's checksum. The config file ends with the
/// checksum. A snapshot file ends with a length and then the checksum.
const CONF_END: usize = 4;
const SNAP_END: usize = 12;

/// Describes the location of damage. With an offset, the damage is in the block file. Without an offset, it is in
/// sled's main file.
pub(super) fn damage_location(dir: &Path, offset: Option<u64>) -> String {
    match offset {
        Some(offset) => format!("{}, from byte {offset}", dir.join(block_file::NAME).display()),
        None => dir.join("sled/db").display().to_string(),
    }
}

/// Names the damaged sled file. If the config file or a snapshot file has a wrong checksum, names that file. Otherwise
/// names sled's main file.
pub(super) fn damaged_file(dir: &Path) -> String {
    let inside = dir.join("sled");
    match first_odd(&inside) {
        Ok(Some((path, bytes))) => format!("{path}: checksum mismatch in its {bytes} bytes"),
        Ok(None) => damage_location(dir, None),
        Err(error) => format!("{}: {error}", inside.display()),
    }
}

fn first_odd(inside: &Path) -> io::Result<Option<(String, usize)>> {
    for entry in fs::read_dir(inside)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let end = match name.as_str() {
            "conf" => CONF_END,
            name if name.starts_with("snap.") => SNAP_END,
            _ => continue,
        };
        let bytes = fs::read(&path)?;
        let written = bytes.last_chunk().map(|sum| u32::from_le_bytes(*sum));
        let body = &bytes[..bytes.len().saturating_sub(end)];
        if written != Some(crc32(body)) {
            return Ok(Some((path.display().to_string(), bytes.len())));
        }
    }
    Ok(None)
}

/// The CRC-32 variant that sled and zip files use. Reeve's own files use CRC-32C.
fn crc32(bytes: &[u8]) -> u32 {
    const POLYNOMIAL: u32 = 0xedb8_8320;
    let mut sum = !0u32;
    for byte in bytes {
        sum ^= u32::from(*byte);
        for _ in 0..8 {
            sum = (sum >> 1) ^ (POLYNOMIAL & (sum & 1).wrapping_neg());
        }
    }
    !sum
}

#[cfg(test)]
mod tests {
    #[test]
    fn crc32_matches_the_standard_check_value() {
        assert_eq!(super::crc32(b"123456789"), 0xcbf4_3926);
    }
}
