//! What a backup records about its database, so that a restored copy can be compared with the original.

pub mod definitions;
pub(crate) mod hash;
pub mod record;
pub mod relations;

/// The version of the hashes. Raise it whenever their meaning changes, including through an edit of `definitions.sql`.
/// A backup of another version is compared by its row counts only.
pub const VERSION: u32 = 1;
