//! Records hashes of a database's rows and definitions in a backup, so that a restored copy can be compared with the
//! original.

pub mod definitions;
pub(crate) mod hash;
pub mod record;
pub mod relations;

/// The version of the hashes. Raise it whenever a restored database would get other hashes, including through an edit
/// of `definitions.sql`. If a backup's hashes have another version, only its row counts are compared.
pub const VERSION: u32 = 1;
