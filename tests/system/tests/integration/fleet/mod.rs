//! Tests of the commands that manage tenants, groups, schemas and operations.

pub(crate) mod cdc;
mod cdc_edits;
mod cdc_failover;
mod checkpoints;
mod compliance;
pub(crate) mod encryption;
pub(crate) mod fleet_file;
pub(crate) mod group_config;
mod isolation;
mod load_history;
mod long;
mod maintain;
pub(crate) mod maintenance;
pub(crate) mod networks;
pub(crate) mod offline;
mod residency;
pub(crate) mod scheduling;
pub(crate) mod schema;
mod silence;
mod status;
pub(crate) mod tenant_files;
pub(crate) mod tenant_health;
pub(crate) mod tenant_lifecycle;
pub(crate) mod tenants;
pub(crate) mod usage;
