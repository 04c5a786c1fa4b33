//! Where a channel's migration files come from: the registry, or a folder on this machine.

pub(crate) mod folders;
pub(crate) mod pushed;
