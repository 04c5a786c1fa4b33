//! Tests the checksums of migration files, and the packing of files into chunks.

use reeve_schema::chunks::{CHUNK_BYTES_MAX, hash, pack, unpack};
use reeve_schema::limits::FILE_BYTES_MAX;

use crate::{assert_refused, file};

#[test]
fn checksums_ignore_line_endings_and_the_byte_order_mark() {
    let plain = |text: &str| hex::encode(hash(text.as_bytes()));
    let forms = ["a\nb\n", "a\r\nb\r\n", "\u{feff}a\nb\n", "\u{feff}a\r\nb\r\n"];
    for form in forms {
        let file = file("a.sql", form);
        assert_eq!(file.checksum(), plain(forms[0]));
        assert!(forms.iter().all(|other| file.matches(&plain(other))), "{form:?}");
        assert!(!file.matches(&plain("a\nb")));
    }
}

#[test]
fn chunks_round_trip_and_incomplete_chunks_are_refused() {
    let noise: Vec<u8> = (0..20_000u32).flat_map(|n| hash(&n.to_le_bytes())).collect();
    for (bytes, count) in [(Vec::new(), 1), (noise, 3)] {
        let chunks = pack(&bytes);
        assert_eq!(chunks.len(), count);
        assert!(chunks.iter().all(|chunk| chunk.len() <= CHUNK_BYTES_MAX));
        assert_eq!(unpack(chunks.iter().map(Vec::as_slice)).unwrap(), bytes);
        assert_refused(unpack(chunks[..count - 1].iter().map(Vec::as_slice)), "cannot be unpacked");
    }
}

#[test]
fn unpacking_stops_at_the_file_limit() {
    let chunks = pack(&vec![0; FILE_BYTES_MAX as usize + 1]);
    assert_refused(unpack(chunks.iter().map(Vec::as_slice)), "more than 67108864 bytes");
}
