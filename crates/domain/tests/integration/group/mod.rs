//! Tests of groups: placement, failover, settings, external servers, integrity and usage.

pub mod config;
pub mod encryption;
pub mod external_groups;
pub mod features;
pub mod integrity;
pub mod offline;
pub mod placement;
mod postgres_bugs;
pub mod replication;
pub mod reverted;
pub mod silence;
pub mod standbys;
pub mod taken_over;
pub mod usage;
