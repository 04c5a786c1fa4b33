//! Atomic file writes and encryption envelopes.

pub mod envelope;
pub mod files;
