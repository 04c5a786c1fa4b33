//! Detects a dump's format from its first bytes, and decompresses it.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek};

use flate2::read::MultiGzDecoder;

use super::invalid;

const BUFFER_BYTES: usize = 256 << 10;
/// The size of a tar header.
const HEAD_BYTES: u64 = 512;

pub(super) type Reader = Box<dyn BufRead + Send>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Custom,
    Tar,
    Plain,
}

pub(super) struct Input {
    pub(super) format: Format,
    pub(super) is_compressed: bool,
    pub(super) reader: Reader,
}

pub(super) fn open(stream: Box<dyn Read + Send>) -> io::Result<Input> {
    let (head, stream) = peek(stream)?;
    let ((head, stream), is_compressed) = match head.as_slice() {
        [0x1f, 0x8b, ..] => (peek(Box::new(MultiGzDecoder::new(stream)))?, true),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => (peek(Box::new(zstd::Decoder::new(stream)?))?, true),
        _ => ((head, stream), false),
    };
    let packed = |program: &str| {
        invalid(format!("the dump is compressed; run `{program} FILE | reeve tenant import ... --from -`"))
    };
    let format = match head.as_slice() {
        [] => return Err(invalid("the dump is empty; check the command that made it")),
        [0x1f, 0x8b, ..] => return Err(packed("gunzip -c")),
        [b'P', b'K', 3, 4, ..] => return Err(packed("unzip -p")),
        [b'B', b'Z', b'h', ..] => return Err(packed("bzcat")),
        [0xfd, b'7', b'z', b'X', b'Z', ..] => return Err(packed("xzcat")),
        [0x04, 0x22, 0x4d, 0x18, ..] => return Err(packed("lz4cat")),
        _ if head.starts_with(b"PGDMP") => Format::Custom,
        _ if head.get(257..262) == Some(b"ustar") && head.contains(&0) => Format::Tar,
        _ => Format::Plain,
    };
    Ok(Input { format, is_compressed, reader: buffered(stream) })
}

/// Reads a file again from its start.
pub(super) fn reopen(mut file: &File) -> io::Result<Reader> {
    file.rewind()?;
    Ok(open(Box::new(file.try_clone()?))?.reader)
}

/// Copies a stream to an unnamed temporary file, which disappears even if this program is killed.
pub(super) fn spool(mut reader: Reader) -> io::Result<File> {
    let no_space = |error: io::Error| match error.kind() {
        io::ErrorKind::StorageFull => {
            io::Error::other("the temporary folder is too small for a copy of the dump; set TMPDIR")
        }
        _ => error,
    };
    let mut file = tempfile::tempfile()?;
    io::copy(&mut reader, &mut file).map_err(no_space)?;
    Ok(file)
}

pub(super) fn buffered(stream: impl Read + Send + 'static) -> Reader {
    Box::new(BufReader::with_capacity(BUFFER_BYTES, stream))
}

/// Returns the first bytes, and a stream that still begins with them.
fn peek(mut stream: Box<dyn Read + Send>) -> io::Result<(Vec<u8>, Box<dyn Read + Send>)> {
    let mut head = Vec::new();
    stream.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(stream))))
}

/// Converts UTF-16 to UTF-8. In Windows PowerShell, `pg_dump > FILE` produces a UTF-16 file.
pub(super) struct Utf16 {
    source: Reader,
    decoder: encoding_rs::Decoder,
    has_ended: bool,
}

impl Utf16 {
    pub(super) fn reader(source: Reader, encoding: &'static encoding_rs::Encoding) -> Reader {
        buffered(Utf16 { source, decoder: encoding.new_decoder_without_bom_handling(), has_ended: false })
    }
}

impl Read for Utf16 {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while !self.has_ended {
            let bytes = self.source.fill_buf()?;
            self.has_ended = bytes.is_empty();
            let (result, read, written) =
                self.decoder.decode_to_utf8_without_replacement(bytes, out, self.has_ended);
            self.source.consume(read);
            if matches!(result, encoding_rs::DecoderResult::Malformed(..)) {
                return Err(invalid("the dump begins as UTF-16, but is not valid UTF-16"));
            }
            if written > 0 {
                return Ok(written);
            }
        }
        Ok(0)
    }
}
