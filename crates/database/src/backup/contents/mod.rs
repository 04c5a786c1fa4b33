//! Records hashes of a database's rows and definitions in a backup, so that a restored copy can be compared with the
//! original.

pub mod definitions;
pub(crate) mod hash;
pub(super) mod large_tables;
pub mod output;
pub mod record;
pub mod relations;

/// The version of the hashing scheme. Raise it with any change that gives the same database different hashes, such as
/// an edit of `definitions.sql`. If a backup was hashed with a different version, only its row counts are compared.
pub const VERSION: u32 = 1;
