//! A file's bytes, their checksum and their decoding.

use memchr::{memchr, memchr_iter, memmem};
use sha2::{Digest, Sha256};

use crate::{Error, notes};

const BOM: &[u8] = b"\xEF\xBB\xBF";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// The path relative to the folder, with `/` as the separator.
    pub path: String,
    /// The file's content. Some migration tools keep a file's settings elsewhere, such as in a Flyway `.sql.conf`
    /// file. Reeve appends those settings as comment lines.
    pub bytes: Vec<u8>,
}

impl File {
    /// The SHA-256 of the content, in hex. A byte order mark is skipped, and CRLF is read as LF.
    pub fn checksum(&self) -> String {
        let body = without_bom(&self.bytes);
        let mut hash = Sha256::new();
        let mut from = 0;
        for at in memmem::find_iter(body, b"\r\n") {
            hash.update(&body[from..at]);
            from = at + 1;
        }
        hash.update(&body[from..]);
        hex::encode(hash.finalize())
    }

    /// Whether `checksum` is the SHA-256 of this content, with either line ending and with or without a byte order mark.
    pub fn matches(&self, checksum: &str) -> bool {
        let is = |mark: &[u8], body: &[u8]| {
            hex::encode(Sha256::new_with_prefix(mark).chain_update(body).finalize())
                .eq_ignore_ascii_case(checksum)
        };
        if is(b"", &self.bytes) {
            return true;
        }
        // Reeve appends comment lines to a Drizzle file (see `notes`). A checksum from release 0.1 does not cover
        // those lines, because that release read a Drizzle folder as numbered files. So also try the content without
        // them.
        let without_notes = notes::get(self, notes::WHEN).map(|_| self.as_written());
        [self.bytes.as_slice()].into_iter().chain(without_notes).any(|bytes| {
            [b"\n".as_slice(), b"\r\n"].into_iter().any(|ending| {
                let body = with_line_ending(without_bom(bytes), ending);
                is(b"", &body) || is(BOM, &body)
            })
        })
    }

    /// The bytes as they were on disk, without the comment lines that Reeve appended.
    pub fn as_written(&self) -> &[u8] {
        notes::detach(self).1
    }

    /// Whether the file starts with pg_dump's header comment.
    pub(crate) fn has_dump_header(&self) -> bool {
        let mut lines = without_bom(&self.bytes).split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end);
        lines.next() == Some(b"--") && lines.next() == Some(b"-- PostgreSQL database dump")
    }

    /// The content as text, without a byte order mark.
    pub(crate) fn text(&self) -> Result<&str, Error> {
        let bytes = without_bom(&self.bytes);
        if bytes.starts_with(b"\xFF\xFE") || bytes.starts_with(b"\xFE\xFF") {
            return Err(Error::at(
                &self.path,
                1,
                "the file is UTF-16, which is what PowerShell's > writes",
                "save it as UTF-8 (iconv -f UTF-16 -t UTF-8), or write a dump with pg_dump -f FILE",
            ));
        }
        if bytes.starts_with(b"PGDMP") || bytes.starts_with(b"toc.dat\0") {
            return Err(Error::new(
                &self.path,
                "this is a pg_dump archive, not SQL",
                "convert it: pg_restore --no-owner --no-privileges -f schema.sql ARCHIVE",
            ));
        }
        if bytes.starts_with(b"\x1F\x8B") {
            return Err(Error::new(&self.path, "the file is compressed", "unpack it with gunzip"));
        }
        if let Some(at) = memchr(0, bytes) {
            return Err(Error::at(
                &self.path,
                line_at(bytes, at),
                "the file has a NUL byte, which SQL cannot hold",
                "remove it, or save the file as UTF-8 if it is UTF-16",
            ));
        }
        // Refuse CR-only line endings. The parser relies on LF to find up and down markers, to split COPY rows and to
        // count lines.
        if memchr(b'\n', bytes).is_none() && memchr(b'\r', bytes.trim_ascii_end()).is_some() {
            return Err(Error::at(
                &self.path,
                1,
                "the lines end in CR alone",
                "save the file with LF or CRLF line endings",
            ));
        }
        str::from_utf8(bytes).map_err(|error| {
            Error::at(
                &self.path,
                line_at(bytes, error.valid_up_to()),
                "the file is not UTF-8",
                "convert it (iconv -f ENCODING -t UTF-8), or write a dump with pg_dump --encoding UTF8",
            )
        })
    }
}

pub(crate) fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(BOM).unwrap_or(bytes)
}

pub(crate) fn newlines(bytes: &[u8]) -> u32 {
    memchr_iter(b'\n', bytes).count() as u32
}

fn line_at(bytes: &[u8], offset: usize) -> u32 {
    1 + newlines(&bytes[..offset])
}

fn with_line_ending(bytes: &[u8], ending: &[u8]) -> Vec<u8> {
    let mut converted = Vec::with_capacity(bytes.len());
    let mut from = 0;
    for at in memchr_iter(b'\n', bytes) {
        let line = &bytes[from..at];
        converted.extend_from_slice(line.strip_suffix(b"\r").unwrap_or(line));
        converted.extend_from_slice(ending);
        from = at + 1;
    }
    converted.extend_from_slice(&bytes[from..]);
    converted
}
