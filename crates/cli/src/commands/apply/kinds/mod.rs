//! The kinds of object that the files can list.

mod allowed_host;
mod backup_policy;
mod channel;
mod group;
mod hidden;
mod policy;
mod receiver;
mod region;
mod store;
mod stream;
mod tenant;
mod webhook;

use super::section::{self, Section};

/// In the order in which they are applied. An object refers only to objects of its own or an earlier kind.
pub(super) fn all() -> Vec<Box<dyn Section>> {
    vec![
        section::of::<region::Region>(),
        section::of::<allowed_host::AllowedHost>(),
        section::of::<store::Store>(),
        section::of::<backup_policy::BackupPolicy>(),
        section::of::<group::Group>(),
        section::of::<receiver::Receiver>(),
        section::of::<webhook::Webhook>(),
        section::of::<channel::Channel>(),
        section::of::<tenant::Tenant>(),
        section::of::<stream::Stream>(),
        // Policies come last, because a new one may forbid the other changes.
        section::of::<policy::Policy>(),
    ]
}
