//! Sets up a machine as a registry node or a database host, for `reeve host`, `reeve setup` and `reeve recover`.
//!
//! ```text
//! an admin's machine: invite ── invitation (settings, token, keys) ─► the new host: join ─► files, certificate, service
//! ```
//! [`machine`] runs both the invite and the join on one machine. [`takeover`] joins with a server that already runs.

pub mod account;
pub mod address;
mod checks;
mod folder_store;
pub mod invitation;
pub mod invite;
pub mod join;
pub mod layout;
pub mod machine;
pub mod new_cluster;
mod process;
pub mod sql_identity;
pub mod takeover;
