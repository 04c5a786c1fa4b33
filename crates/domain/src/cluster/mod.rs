//! The registry's own cluster: its creation, version, certificate authority, key ring and restore.
//!
//! Every subject may use `version` to check that all nodes understand a feature. `registry_restore` restores the
//! registry itself, with the help of each `agent_record`; the restore of a tenant's database is in `backup::restore`.

pub mod agent_record;
pub mod bootstrap;
pub mod ca;
pub mod keys;
pub mod registry_restore;
pub mod version;
