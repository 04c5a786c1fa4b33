//! What a backup records about its database, so that a load can be compared with it.

pub mod definitions;
pub(crate) mod hash;
pub mod record;
pub mod relations;

/// Raise it when a hash changes its meaning, also by an edit of `definitions.sql`. A backup of another version is
/// compared by its row counts only.
pub const VERSION: u32 = 1;
