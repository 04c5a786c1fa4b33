//! The registry's own cluster: its creation, version, certificate authority, key ring and restore.

pub mod agent_record;
pub mod bootstrap;
pub mod ca;
pub mod keys;
pub mod registry_restore;
pub mod version;
