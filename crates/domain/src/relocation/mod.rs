//! Takes tenants to other groups: moves of one tenant, and drains, upgrades and recoveries of a whole group.
//!
//! The data travels through a backup store, and the commands are variants of [`crate::backup::Command`].

pub mod evacuation;
pub mod move_back;
pub mod move_tenant;
pub mod online;
pub mod rebalance;
pub mod trial;
pub mod upgrade;
pub mod whole_server;
