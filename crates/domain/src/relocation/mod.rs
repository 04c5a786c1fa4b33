//! Moves tenants to other groups. This covers moving a single tenant, and draining, upgrading or recovering a group.
//!
//! The data travels through a backup store.
//!
//! Other modules call `move_tenant::involves` to find out whether a tenant is moving from or to a group. They use
//! `online::other_operations` to check what is allowed during a tenant's online move.

mod command;
pub mod consequences;
pub mod evacuation;
pub mod former_slugs;
pub mod leftovers;
pub mod list_archive;
pub mod move_back;
pub mod move_tenant;
pub mod newest;
pub mod online;
pub mod rebalance;
pub mod server_settings;
pub mod survey;
pub(crate) mod trial;
pub mod unknown_databases;
pub mod upgrade;
pub mod whole_server;

pub use self::command::Command;
