//! Reads and writes a backup's frames. Each frame has a kind, a length, a CRC-32C and a body. The last frame holds the
//! SHA-256 of all bytes before it.

use std::io::{self, Read, Write};

use sha2::{Digest, Sha256};

use super::BackupError;

pub(super) const MAGIC: &[u8; 8] = b"REEVEBK1";
/// The maximum length of a body. A larger length means that the file is damaged.
const BODY_MAX: usize = 64 << 20;

/// What a frame holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FrameKind {
    Key,
    Header,
    State,
    Changes,
    Foot,
    Sum,
}

impl FrameKind {
    pub(super) fn byte(self) -> u8 {
        match self {
            FrameKind::Key => b'K',
            FrameKind::Header => b'H',
            FrameKind::State => b'S',
            FrameKind::Changes => b'C',
            FrameKind::Foot => b'F',
            FrameKind::Sum => b'Z',
        }
    }

    fn of(byte: u8) -> Option<FrameKind> {
        let all = [
            FrameKind::Key,
            FrameKind::Header,
            FrameKind::State,
            FrameKind::Changes,
            FrameKind::Foot,
            FrameKind::Sum,
        ];
        all.into_iter().find(|kind| kind.byte() == byte)
    }

    /// The associated data for encrypting a frame's body. It binds the body to the frame's kind and number, so
    /// decryption fails if either is changed.
    pub(super) fn aad(self, number: u64) -> Vec<u8> {
        format!("backup/{number}/{}", char::from(self.byte())).into_bytes()
    }
}

/// A frame's checksum. It covers the frame's number, kind and length as well as its body, so that a moved or resized
/// frame is detected.
fn sum_of(number: u64, head: &[u8; 5], body: &[u8]) -> u32 {
    let sum = crc32c::crc32c(&number.to_be_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(sum, head), body)
}

fn head_of(kind: FrameKind, length: u32) -> [u8; 5] {
    let [a, b, c, d] = length.to_be_bytes();
    [kind.byte(), a, b, c, d]
}

/// Writes frames.
pub(super) struct FrameWriter<W> {
    to: W,
    sum: Sha256,
    number: u64,
}

impl<W: Write> FrameWriter<W> {
    pub(super) fn begin(mut to: W) -> io::Result<FrameWriter<W>> {
        to.write_all(MAGIC)?;
        Ok(FrameWriter { to, sum: Sha256::new_with_prefix(MAGIC), number: 0 })
    }

    /// The number of the next frame.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    pub(super) fn put(&mut self, kind: FrameKind, body: &[u8]) -> io::Result<()> {
        let length = u32::try_from(body.len()).ok().filter(|_| body.len() <= BODY_MAX);
        let length = length.ok_or_else(|| io::Error::other("a block is too long"))?;
        let head = head_of(kind, length);
        let sum = sum_of(self.number, &head, body).to_be_bytes();
        for bytes in [&head[..], &sum, body] {
            self.sum.update(bytes);
            self.to.write_all(bytes)?;
        }
        self.number += 1;
        Ok(())
    }

    /// Writes the last frame, and returns the file's SHA-256.
    pub(super) fn end(mut self) -> io::Result<[u8; 32]> {
        let sum: [u8; 32] = self.sum.clone().finalize().into();
        self.put(FrameKind::Sum, &sum)?;
        self.to.flush()?;
        Ok(sum)
    }
}

/// A frame, and its position in the file.
pub(super) struct Frame {
    pub(super) kind: FrameKind,
    pub(super) number: u64,
    /// The offset of its first byte.
    pub(super) at: u64,
    pub(super) body: Vec<u8>,
}

impl Frame {
    pub(super) fn damaged(&self, why: impl Into<String>) -> BackupError {
        BackupError::Damaged { block: self.number, at: self.at, why: why.into() }
    }
}

/// Reads frames, and verifies each one's checksum.
pub(super) struct FrameReader<R> {
    from: R,
    sum: Sha256,
    number: u64,
    at: u64,
    /// The file's SHA-256, once the last frame has been read.
    ended: Option<[u8; 32]>,
}

impl<R: Read> FrameReader<R> {
    pub(super) fn begin(mut from: R) -> Result<FrameReader<R>, BackupError> {
        let mut magic = [0; MAGIC.len()];
        from.read_exact(&mut magic).map_err(|_| BackupError::NoSnapshot("it is too short".to_owned()))?;
        if &magic != MAGIC {
            let why = "byte 0: the file header is missing or damaged";
            return Err(BackupError::NoSnapshot(why.to_owned()));
        }
        Ok(FrameReader {
            from,
            sum: Sha256::new_with_prefix(MAGIC),
            number: 0,
            at: MAGIC.len() as u64,
            ended: None,
        })
    }

    /// How many frames were read.
    pub(super) fn frames(&self) -> u64 {
        self.number
    }

    /// How many bytes were read.
    pub(super) fn bytes(&self) -> u64 {
        self.at
    }

    /// The file's SHA-256, once the last frame has been read.
    pub(super) fn sum(&self) -> Option<[u8; 32]> {
        self.ended
    }

    fn damaged(&self, why: impl Into<String>) -> BackupError {
        BackupError::Damaged { block: self.number, at: self.at, why: why.into() }
    }

    fn take(&mut self, into: &mut [u8]) -> Result<(), BackupError> {
        self.from.read_exact(into).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.damaged("the file ends here"),
            _ => BackupError::Io(error),
        })
    }

    /// Reads the next frame. At the end, verifies the file's SHA-256 and returns `None`.
    pub(super) fn next(&mut self) -> Result<Option<Frame>, BackupError> {
        if self.ended.is_some() {
            return Ok(None);
        }
        let mut head = [0; 5];
        let mut sum = [0; 4];
        self.take(&mut head)?;
        self.take(&mut sum)?;
        let [byte, a, b, c, d] = head;
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        let kind =
            FrameKind::of(byte).ok_or_else(|| self.damaged(format!("its type is unknown ({byte})")))?;
        if length > BODY_MAX {
            return Err(self.damaged(format!("it claims to be {length} bytes long")));
        }
        let mut body = vec![0; length];
        self.take(&mut body)?;
        if u32::from_be_bytes(sum) != sum_of(self.number, &head, &body) {
            return Err(self.damaged("its checksum does not match"));
        }
        let frame = Frame { kind, number: self.number, at: self.at, body };
        if kind == FrameKind::Sum {
            self.end(&frame)?;
            self.at += (head.len() + sum.len() + length) as u64;
            return Ok(None);
        }
        for bytes in [&head[..], &sum, &frame.body] {
            self.sum.update(bytes);
        }
        self.at += (head.len() + sum.len() + length) as u64;
        self.number += 1;
        Ok(Some(frame))
    }

    fn end(&mut self, frame: &Frame) -> Result<(), BackupError> {
        let sum: [u8; 32] = self.sum.clone().finalize().into();
        if frame.body != sum {
            return Err(frame.damaged("the file's checksum does not match"));
        }
        self.ended = Some(sum);
        let mut more = [0; 1];
        match self.from.read(&mut more)? {
            0 => Ok(()),
            _ => Err(frame.damaged("there is data after the end")),
        }
    }
}
