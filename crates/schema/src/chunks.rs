//! Compresses a file and cuts it into the chunks that the registry stores.

use std::io::{Read, Write};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use sha2::{Digest, Sha256};

use crate::Error;
use crate::limits::FILE_BYTES_MAX;

pub const CHUNK_BYTES_MAX: usize = 256 << 10;

/// Compresses with gzip and splits the result into chunks. There is always at least one chunk.
pub fn pack(bytes: &[u8]) -> Vec<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let packed =
        encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("writing to memory does not fail");
    packed.chunks(CHUNK_BYTES_MAX).map(<[u8]>::to_vec).collect()
}

/// Reverses [`pack`]. Stops and fails as soon as the unpacked content exceeds [`FILE_BYTES_MAX`].
pub fn unpack<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<u8>, Error> {
    let refuse = |what: String| Error::new("stored file", what, "push the folder again");
    let packed = chunks.into_iter().collect::<Vec<_>>().concat();
    let mut bytes = Vec::new();
    GzDecoder::new(packed.as_slice())
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| refuse(format!("its chunks cannot be unpacked: {error}")))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(refuse(format!("it unpacks to more than {FILE_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}

/// A chunk's address in the registry: its SHA-256.
pub fn hash(chunk: &[u8]) -> [u8; 32] {
    Sha256::digest(chunk).into()
}
