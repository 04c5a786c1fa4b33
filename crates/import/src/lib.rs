//! Reads the source of `reeve tenant import`, on the user's machine.
//!
//! [`dump`] converts a dump in any of pg_dump's formats to the archive that agents load.

pub mod dump;
pub mod pg_dump;
