//! The printable form of each API resource.

pub mod activity;
pub mod alert;
pub mod audit;
pub mod ca;
pub mod cluster;
pub mod compliance;
pub mod disks;
pub mod encryption;
pub mod external_server;
pub mod group;
pub mod group_config;
pub mod group_policy;
pub mod health;
pub mod integrity;
pub mod isolation;
pub mod load;
pub mod moving;
pub mod operation;
pub mod principal;
pub mod region;
pub mod replication;
pub mod resolution;
pub mod secret;
pub mod slow_statements;
pub mod tenant;
pub mod tenant_overview;
