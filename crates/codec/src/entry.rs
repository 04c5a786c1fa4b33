//! Encodes and decodes log entries.

use std::io;

use reeve_domain::Entry;
use rmp_serde::config::BytesMode;

use crate::DecodeError;

/// Encodes an entry. Hashes, salts and encrypted secrets are written as byte strings, because arrays of numbers are
/// slow to decode. Every release can decode both forms.
pub fn encode(entry: &Entry) -> io::Result<Vec<u8>> {
    let mut bytes = crate::to_vec(entry, BytesMode::ForceAll)?;
    // The log's cache holds thousands of these buffers, and computes its size from their lengths. Any spare capacity
    // would use memory that the cache does not count.
    bytes.shrink_to_fit();
    Ok(bytes)
}

/// Decodes an entry. The caller must check that this release supports the entry's format and command.
pub fn decode(bytes: &[u8]) -> Result<Entry, DecodeError> {
    crate::read(bytes)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use reeve_domain::Versions;

    use super::*;

    /// The entries of the newest golden log in the domain crate. That log contains every command.
    fn every_command() -> Vec<Entry> {
        let file = format!("../domain/tests/golden/replay/v{}.hex", Versions::KNOWN.max);
        let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).unwrap();
        let text: String = text.split_whitespace().collect();
        crate::read(&hex::decode(text).unwrap()).unwrap()
    }

    #[test]
    fn every_command_round_trips_and_its_salt_is_written_as_bytes() {
        for mut entry in every_command() {
            entry.seed.salt = [0xfe; 16];
            let bytes = encode(&entry).unwrap();
            assert_eq!(decode(&bytes).unwrap(), entry);
            assert!(bytes.windows(16).any(|part| part == entry.seed.salt));
            assert!(bytes.windows(5).any(|part| part == b"\xa4salt"), "fields are encoded by name");
            assert_eq!(bytes.capacity(), bytes.len());
        }
    }
}
