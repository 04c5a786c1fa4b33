//! Encodes and decodes State: as one value for a registry backup, and in pieces for a snapshot.

use std::io::{self, Write};

use reeve_domain::State;
use reeve_domain::machine::state::pieces::Piece;
use rmp_serde::config::BytesMode;

use crate::DecodeError;

pub fn write(state: &State, to: &mut dyn Write) -> io::Result<()> {
    crate::write(state, BytesMode::Normal, to)
}

pub fn encode(state: &State) -> io::Result<Vec<u8>> {
    crate::to_vec(state, BytesMode::Normal)
}

/// Decodes a State. Fails if bytes are left over after it.
pub fn decode(bytes: &[u8]) -> Result<State, DecodeError> {
    crate::read_exact(bytes)
}

pub fn write_piece(piece: &Piece<'_>, to: &mut dyn Write) -> io::Result<()> {
    crate::write(piece, BytesMode::Normal, to)
}

/// Decodes one piece of a snapshot. Fails if bytes are left over after it.
pub fn decode_piece(bytes: &[u8]) -> Result<Piece<'_>, DecodeError> {
    crate::read_exact(bytes)
}
