//! Decodes the blocks that follow a custom archive's table of contents. The input may arrive in parts of any size.
//!
//! ```text
//! rows:           kind, entry's id, data
//! large objects:  kind, entry's id, (OID, data)..., 0
//! data:           (length, bytes)..., 0         together, the bytes may be one compressed stream
//! ```

use flate2::{Decompress, FlushDecompress, Status};
use zstd::stream::raw::{Decoder, Operation};

use super::{Compression, Error, LARGE_OBJECTS_BLOCK, ROWS_BLOCK, int_from};

/// How many compressed bytes are decoded at a time. A small value keeps the output from growing far beyond the size
/// that the caller asked for.
const COMPRESSED_PIECE_BYTES: usize = 1 << 10;
const BUFFER_BYTES: usize = 32 << 10;

/// An incremental decoder. Each method consumes bytes from the front of `input`. A method returns `None` if it has
/// consumed all of `input` and needs more. Then call the same method again with the next bytes.
pub struct Blocks {
    compression: Compression,
    /// The start of a number that was split between two inputs.
    partial: Vec<u8>,
    /// Bytes left in the current piece of data.
    left: usize,
    decompressor: Option<Decompressor>,
}

impl Blocks {
    pub fn new(compression: Compression) -> Blocks {
        Blocks { compression, partial: Vec::new(), left: 0, decompressor: None }
    }

    /// Starts a block. Returns its kind, which is [`ROWS_BLOCK`] or [`LARGE_OBJECTS_BLOCK`], and its entry's id.
    pub fn start(&mut self, input: &mut &[u8]) -> Result<Option<(u8, i64)>, Error> {
        match self.array::<6>(input) {
            None => Ok(None),
            Some([kind @ (ROWS_BLOCK | LARGE_OBJECTS_BLOCK), id @ ..]) => Ok(Some((kind, int_from(id)?))),
            Some(_) => Err(Error::Damaged),
        }
    }

    /// Reads an integer. In a block of large objects, the integer is the next object's OID (signed), or 0 after the
    /// last object.
    pub fn int(&mut self, input: &mut &[u8]) -> Result<Option<i64>, Error> {
        self.array::<5>(input).map(int_from).transpose()
    }

    /// Appends table rows or the bytes of a large object to `out`, until `out` has at least `wanted` bytes. Returns
    /// `Some(false)` at the end of the data.
    pub fn read(
        &mut self,
        input: &mut &[u8],
        out: &mut Vec<u8>,
        wanted: usize,
    ) -> Result<Option<bool>, Error> {
        while out.len() < wanted {
            if self.left == 0 {
                let Some(length) = self.int(input)? else {
                    return Ok(None);
                };
                self.left = usize::try_from(length).map_err(|_| Error::Damaged)?;
                if self.left == 0 {
                    return match self.decompressor.take() {
                        Some(decompressor) if !decompressor.has_ended => Err(Error::BadCompression),
                        _ => Ok(Some(false)),
                    };
                }
            }
            if input.is_empty() {
                return Ok(None);
            }
            let used = self.append(&input[..self.left.min(input.len())], out)?;
            *input = &input[used..];
            self.left -= used;
        }
        Ok(Some(true))
    }

    /// Decodes bytes from the front of `piece` into `out`. Returns the number of bytes consumed.
    fn append(&mut self, piece: &[u8], out: &mut Vec<u8>) -> Result<usize, Error> {
        let decompressor = match (&mut self.decompressor, self.compression) {
            (Some(decompressor), _) => decompressor,
            (_, Compression::None) => {
                out.extend_from_slice(piece);
                return Ok(piece.len());
            }
            (unset, Compression::Zlib) => {
                unset.insert(Decompressor::new(Method::Zlib(Decompress::new(true))))
            }
            (unset, Compression::Zstd) => {
                let zstd = Decoder::new().map_err(Error::Io)?;
                unset.insert(Decompressor::new(Method::Zstd(zstd)))
            }
        };
        let piece = &piece[..piece.len().min(COMPRESSED_PIECE_BYTES)];
        decompressor.append(piece, out).ok_or(Error::BadCompression)?;
        Ok(piece.len())
    }

    fn array<const N: usize>(&mut self, input: &mut &[u8]) -> Option<[u8; N]> {
        let (front, rest) = input.split_at(input.len().min(N - self.partial.len()));
        *input = rest;
        if let Ok(bytes) = <[u8; N]>::try_from(front) {
            return Some(bytes);
        }
        self.partial.extend_from_slice(front);
        let bytes = <[u8; N]>::try_from(self.partial.as_slice()).ok()?;
        self.partial.clear();
        Some(bytes)
    }
}

/// Decompresses a stream. The libraries' `Write` adapters are not used, because they do not report a truncated stream.
struct Decompressor {
    method: Method,
    buffer: Vec<u8>,
    has_ended: bool,
}

enum Method {
    Zlib(Decompress),
    Zstd(Decoder<'static>),
}

impl Decompressor {
    fn new(method: Method) -> Decompressor {
        Decompressor { method, buffer: vec![0; BUFFER_BYTES], has_ended: false }
    }

    /// Decompresses all of `piece`. Returns `None` if it is damaged.
    fn append(&mut self, mut piece: &[u8], out: &mut Vec<u8>) -> Option<()> {
        loop {
            let (read, written, has_ended) = match &mut self.method {
                Method::Zlib(zlib) => {
                    let before = (zlib.total_in(), zlib.total_out());
                    let status = zlib.decompress(piece, &mut self.buffer, FlushDecompress::None).ok()?;
                    let (read, written) = (zlib.total_in() - before.0, zlib.total_out() - before.1);
                    (read as usize, written as usize, status == Status::StreamEnd)
                }
                Method::Zstd(zstd) => {
                    let status = zstd.run_on_buffers(piece, &mut self.buffer).ok()?;
                    (status.bytes_read, status.bytes_written, status.remaining == 0)
                }
            };
            if read == 0 && written == 0 {
                return piece.is_empty().then_some(());
            }
            out.extend_from_slice(&self.buffer[..written]);
            (piece, self.has_ended) = (&piece[read..], has_ended);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::pg_dump::int_bytes;

    /// Stores `stored` as one piece of data, and feeds it to the decoder `input_bytes` bytes at a time.
    fn decode(compression: Compression, stored: &[u8], input_bytes: usize) -> Result<Vec<u8>, Error> {
        let data = [&int_bytes(stored.len() as i64)[..], stored, &int_bytes(0)[..]].concat();
        let (mut blocks, mut out, mut has_more) = (Blocks::new(compression), Vec::new(), None);
        for mut input in data.chunks(input_bytes) {
            has_more = blocks.read(&mut input, &mut out, usize::MAX)?;
            assert!(input.is_empty());
        }
        assert_eq!(has_more, Some(false));
        Ok(out)
    }

    #[test]
    fn a_truncated_stream_or_trailing_bytes_are_an_error() {
        let rows = b"1\tLan\n".repeat(BUFFER_BYTES);
        let mut zlib = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::default());
        zlib.write_all(&rows).unwrap();
        for (compression, stored) in [
            (Compression::Zlib, zlib.finish().unwrap()),
            (Compression::Zstd, zstd::encode_all(&rows[..], 1).unwrap()),
        ] {
            for input_bytes in [1, 3, 10_000] {
                assert!(decode(compression, &stored, input_bytes).unwrap() == rows);
                for damaged in [stored[..stored.len() - 1].to_vec(), [&stored[..], &[7; 8][..]].concat()] {
                    let result = decode(compression, &damaged, input_bytes);
                    assert!(matches!(result, Err(Error::BadCompression)), "{compression:?}");
                }
            }
        }
    }
}
