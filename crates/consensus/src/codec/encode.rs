//! Encodes an entry for the log, or for forwarding to the leader.

use bytes::Bytes;
use rmp_serde::config::BytesMode;
use serde::Serialize;

/// Room for a usual entry, so that it is not moved while it grows.
const USUAL_BYTES: usize = 1 << 10;

/// MessagePack with named fields. Hashes, salts and sealed secrets are bytes and not arrays of numbers, which three nodes
/// would read one by one. Every release reads both.
pub(crate) fn encode(entry: &impl Serialize) -> Result<Bytes, rmp_serde::encode::Error> {
    let to = rmp_serde::Serializer::new(Vec::with_capacity(USUAL_BYTES));
    let mut to = to.with_struct_map().with_bytes(BytesMode::ForceAll);
    entry.serialize(&mut to)?;
    // Thousands are kept, and counted by their length.
    Ok(Bytes::copy_from_slice(to.get_ref()))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use reeve_domain::{Entry, Versions};

    use super::*;
    use crate::codec::decode::decode;

    /// The domain's own log of the newest version, which has every command.
    fn every_command() -> Vec<Entry> {
        let file = format!("../domain/tests/golden/replay/v{}.hex", Versions::KNOWN.max);
        let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).unwrap();
        let text: String = text.split_whitespace().collect();
        rmp_serde::from_slice(&hex::decode(text).unwrap()).unwrap()
    }

    #[test]
    fn every_command_is_read_as_it_was_meant_and_its_salt_stands_in_one_piece() {
        for mut entry in every_command() {
            entry.seed.salt = [0xfe; 16];
            let bytes = encode(&entry).unwrap();
            assert_eq!(decode(1, &bytes).unwrap(), entry);
            assert!(bytes.windows(16).any(|part| part == entry.seed.salt));
            assert!(
                bytes.windows(5).any(|part| part == b"\xa4salt"),
                "a field has its name"
            );
            let len = bytes.len();
            assert_eq!(
                bytes.try_into_mut().unwrap().capacity(),
                len,
                "it holds no room to spare"
            );
        }
    }
}
