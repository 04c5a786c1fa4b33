//! Writes signed checkpoints and the registry's records to the audit store, expires records, and verifies a store.
//!
//! ```text
//! checkpoint N ─┬─► checkpoint N - 1
//!               ├─► each shard's head ─► the registry's records
//!               └─► each member's head ─► segments ─► each tenant's records from PostgreSQL
//! ```

pub mod checkpoint;
pub mod expire;
pub mod line;
pub mod objects;
pub mod verify;
pub mod write;
