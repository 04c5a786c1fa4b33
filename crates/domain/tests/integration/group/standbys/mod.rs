//! What a group's standbys and its change of primary mean for the rest of State.

mod admission;
mod follows_primary;
mod opening;
mod policy;
mod restart;
mod restore;
