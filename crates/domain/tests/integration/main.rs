//! Integration tests of the state machine.
//!
//! `tests/memory.rs` is a separate binary, because it replaces the global allocator.

#![allow(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

// Fixtures.
mod fixture;
mod full_log;
mod gold;

// One module for each subject. `compatibility` tests the stored formats of all subjects.
mod access;
mod audit;
mod backup;
mod cluster;
mod compatibility;
mod compliance;
mod group;
mod machine;
mod monitoring;
mod relocation;
mod schema;
mod stream;
mod takeover;
mod tenant;

/// The folder of the golden files that the module `gold` reads. The path is relative to this crate.
const GOLDEN_DIR: &str = "tests/golden";
