//! Reads the source of `reeve tenant import`, on the user's machine.
//!
//! [`dump`] converts a dump in any of pg_dump's formats to the archive that agents load. [`follow`] keeps a
//! copy of a live database current, and closes that database at the switch.

pub mod dump;
pub mod follow;
pub mod pg_dump;
pub mod pgpass;
