//! The kinds of object that the files can list.

mod backup_policy;
mod channel;
mod group;
mod policy;
mod region;
mod tenant;

use super::section::{self, Section};

/// In the order in which they are applied. An object refers only to objects of its own or an earlier kind.
pub(super) fn all() -> Vec<Box<dyn Section>> {
    vec![
        section::of::<region::Region>(),
        section::of::<backup_policy::BackupPolicy>(),
        section::of::<group::Group>(),
        section::of::<channel::Channel>(),
        section::of::<tenant::Tenant>(),
        // Policies come last, because a new one may forbid the other changes.
        section::of::<policy::Policy>(),
    ]
}
