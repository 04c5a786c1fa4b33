//! Encodes and decodes a snapshot's payload: the State.
//!
//! ```text
//! before bootstrap:  State
//! afterwards:        head | (length | piece)*          see docs/contributing/decisions/0022
//! ```
//! The State is split into pieces that are encoded separately. The head is a small record that precedes the pieces.
//!
//! To an older release that does not support pieces, the head looks like a State of a later cluster version. Such a
//! release therefore asks for an upgrade instead of reporting damage.

use std::io::{self, Read, Write};

use reeve_codec::state as codec;
use reeve_domain::State;
use reeve_domain::cluster::version;
use reeve_domain::machine::state::pieces::{self, InvalidPieces, StateAssembler};
use rmp_serde::decode::Error;
use serde::{Deserialize, Serialize};

use crate::decode::{PartialCluster, PartialState, unknown_state};
use crate::release;

/// The first bytes of a head: a map of two fields, the first named `pieces`. No State begins like this.
const BEGINS: &[u8] = b"\x82\xa6pieces";
/// The version of the pieces' layout.
const LAYOUT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Head {
    pieces: u32,
    cluster: PartialCluster,
}

/// Why a payload could not be decoded.
#[derive(Debug)]
pub(super) enum BodyError {
    /// Reading the file failed.
    File(io::Error),
    /// The payload is not valid in any release.
    Damaged(String),
    /// Another release wrote the payload.
    Unknown(String),
}

impl From<io::Error> for BodyError {
    fn from(error: io::Error) -> BodyError {
        BodyError::File(error)
    }
}

/// Writes a State in a format that every node of its cluster can read.
pub(super) fn write(state: &State, to: &mut impl Write) -> io::Result<()> {
    let version = state.cluster.version;
    if version < version::PIECES {
        return codec::write(state, to);
    }
    let head = Head { pieces: LAYOUT, cluster: PartialCluster { version } };
    rmp_serde::encode::write_named(to, &head).map_err(io::Error::other)?;
    let mut bytes = Vec::new();
    for piece in pieces::of(state) {
        bytes.clear();
        codec::write_piece(&piece, &mut bytes)?;
        to.write_all(&(bytes.len() as u64).to_be_bytes())?;
        to.write_all(&bytes)?;
    }
    Ok(())
}

/// Reads a State in either format. Trailing bytes are an error.
pub(super) fn read(mut from: impl Read) -> Result<State, BodyError> {
    let mut first = Vec::new();
    from.by_ref().take(BEGINS.len() as u64).read_to_end(&mut first)?;
    if first == BEGINS {
        return in_pieces(BEGINS.chain(from));
    }
    from.read_to_end(&mut first)?;
    whole(&first)
}

fn whole(plain: &[u8]) -> Result<State, BodyError> {
    codec::decode(plain).map_err(|error| match rmp_serde::from_slice::<PartialState>(plain) {
        Ok(seen) => unread(&seen.cluster, &error),
        Err(_) => BodyError::Damaged(error.to_string()),
    })
}

fn in_pieces(mut from: impl Read) -> Result<State, BodyError> {
    let head: Head = rmp_serde::from_read(&mut from).map_err(|error| match error {
        Error::InvalidMarkerRead(error) | Error::InvalidDataRead(error) => BodyError::File(error),
        other => BodyError::Damaged(other.to_string()),
    })?;
    if head.pieces != LAYOUT {
        let why = format!("its pieces have the unknown layout {}", head.pieces);
        return Err(BodyError::Unknown(unknown_state(&head.cluster, &why)));
    }
    let (mut gathering, mut bytes) = (StateAssembler::default(), Vec::new());
    let state = loop {
        next_piece(&mut from, &mut bytes)?;
        let piece = codec::decode_piece(&bytes).map_err(|error| unread(&head.cluster, &error))?;
        if let Some(state) = gathering.take(piece).map_err(|why| unfit(&head.cluster, why))? {
            break state;
        }
    };
    match from.read(&mut [0])? {
        0 => Ok(state),
        _ => Err(BodyError::Damaged("bytes are left over".to_owned())),
    }
}

/// Reads one piece. The buffer grows only as bytes arrive, so a wrong length cannot cause a huge allocation.
fn next_piece(from: &mut impl Read, bytes: &mut Vec<u8>) -> Result<(), BodyError> {
    let mut exactly = |len: u64, bytes: &mut Vec<u8>| {
        bytes.clear();
        match from.by_ref().take(len).read_to_end(bytes)? as u64 == len {
            true => Ok(()),
            false => Err(BodyError::Damaged("it ends before its last piece".to_owned())),
        }
    };
    exactly(size_of::<u64>() as u64, bytes)?;
    let len = bytes.iter().fold(0, |len, byte| len << 8 | u64::from(*byte));
    exactly(len, bytes)
}

/// Classifies a decoding error. Data that ends too early counts as damage. Any other error means that another release
/// wrote the data, because decryption has already verified that the blocks are unchanged.
fn unread(cluster: &PartialCluster, error: &Error) -> BodyError {
    match error {
        Error::InvalidMarkerRead(_) | Error::InvalidDataRead(_) => BodyError::Damaged(error.to_string()),
        _ => BodyError::Unknown(unknown_state(cluster, &error.to_string())),
    }
}

/// Classifies an error that occurred while the pieces were assembled. If this release supports the cluster version,
/// the data is damaged. Otherwise, another release wrote the data.
fn unfit(cluster: &PartialCluster, why: InvalidPieces) -> BodyError {
    match release::check(cluster.version) {
        Ok(()) => BodyError::Damaged(why.to_string()),
        Err(_) => BodyError::Unknown(unknown_state(cluster, &why.to_string())),
    }
}
