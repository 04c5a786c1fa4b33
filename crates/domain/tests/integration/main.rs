//! Integration tests of the state machine.
//!
//! `tests/memory.rs` replaces the global allocator, so it is a separate binary.

#![allow(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

// Fixtures.
mod gold;
mod life;
mod world;

// Tests.
mod alerts;
mod audit;
mod census;
mod claims;
mod golden;
mod golden_state;
mod group_config;
mod health;
mod in_place;
mod isolation;
mod locale;
mod model;
mod pieces;
mod place;
mod records;
mod replay;
mod restore;
mod retirement;
mod rotation;
mod schemas;
mod stories;
mod turn_histories;
mod turns;
mod upgrade;

/// Where `gold` finds its files, relative to this crate.
const GOLDEN_DIR: &str = "tests/golden";
