//! The registry's own cluster: its creation, version, certificate authority, key ring and restore.
//!
//! Other modules use `version` to check that all nodes understand a feature. `registry_restore` restores the registry
//! itself from a snapshot and from the records that agents keep (`agent_record`). The restore of a tenant's database is
//! in `backup::restore`.

pub mod agent_record;
pub mod bootstrap;
pub mod ca;
pub mod keys;
pub mod registry_restore;
pub mod version;
