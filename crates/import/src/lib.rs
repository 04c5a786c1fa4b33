//! Reads the dump or live database that `reeve tenant import` imports. This code runs on the user's machine.
//!
//! [`dump`] converts a dump in any of pg_dump's formats to the archive that agents load. [`follow`] copies a live
//! database and keeps the copy up to date. When it is time to switch to the copy, [`follow`] closes the live database
//! to all sessions.

pub mod dump;
pub mod follow;
pub mod pg_dump;
pub mod pgpass;
pub mod writes;
