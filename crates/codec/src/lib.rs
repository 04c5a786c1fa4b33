//! Encodes and decodes the registry's Raft log entries, `State` and archive of changes as MessagePack.
//!
//! serde's generic code for a type is compiled again for each reader or writer type, and in each crate that calls it.
//! For `State`, that code takes minutes to optimize. To compile it only once, this crate has one reader type, one
//! writer type, and no generic public function.

pub mod archive;
pub mod entry;
pub mod proposal;
pub mod state;

use std::io::{self, BufWriter, Write};

use rmp_serde::config::BytesMode;
pub use rmp_serde::decode::Error as DecodeError;
use rmp_serde::decode::ReadRefReader;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

/// Large enough for a typical entry.
const BUFFER_BYTES: usize = 1 << 10;

type Reader<'a> = rmp_serde::Deserializer<ReadRefReader<'a, [u8]>>;

/// Writes a value with its field names. If the writer `to` fails, its error is kept in the source chain of the
/// returned error.
fn write(value: &impl Serialize, mode: BytesMode, to: &mut dyn Write) -> io::Result<()> {
    let writer = rmp_serde::Serializer::new(BufWriter::with_capacity(BUFFER_BYTES, to));
    let mut writer = writer.with_struct_map().with_bytes(mode);
    value.serialize(&mut writer).map_err(io::Error::other)?;
    // `BufWriter::into_inner` writes out the buffer. Unlike `flush`, it does not also flush `to`.
    writer.into_inner().into_inner()?;
    Ok(())
}

fn to_vec(value: &impl Serialize, mode: BytesMode) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    write(value, mode, &mut bytes)?;
    Ok(bytes)
}

/// Reads the first value, and ignores any bytes after it.
fn read<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    T::deserialize(&mut Reader::from_read_ref(bytes))
}

/// Reads one value, and fails if bytes are left over.
fn read_exact<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    let mut reader = Reader::from_read_ref(bytes);
    let value = T::deserialize(&mut reader)?;
    check_end(reader)?;
    Ok(value)
}

fn check_end(mut reader: Reader<'_>) -> Result<(), DecodeError> {
    match IgnoredAny::deserialize(&mut reader) {
        Err(DecodeError::InvalidMarkerRead(_)) => Ok(()),
        _ => Err(DecodeError::InvalidDataRead(io::Error::other("bytes are left over"))),
    }
}
