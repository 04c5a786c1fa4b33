//! Tests of the CA, the key ring and the restore of a registry.

pub mod ca;
pub mod keys;
pub mod registry_restore;
