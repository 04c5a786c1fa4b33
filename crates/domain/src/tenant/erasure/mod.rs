//! Erases a deleted tenant's data and backup key, and reports what remains.
//!
//! The command that starts an erasure is a variant of [`crate::backup::Command`].

pub mod erase;
pub mod receipt;
pub mod remains;
