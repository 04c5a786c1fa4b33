//! Integration tests of the state machine.
//!
//! `tests/memory.rs` replaces the global allocator, so it is a separate binary.

#![allow(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

mod backups;
mod ca;
mod checkpoints;
mod compatibility;
mod compliance;
mod encryption;
mod enrollment;
mod migrations;
mod offline;
mod operations;
mod replication;
mod restore;
mod standbys;
mod tenants;
mod usage;
// Fixtures.
mod fixture;
mod full_log;
mod gold;

// Tests.
mod alert_messages;
mod alerts;
mod approvals;
mod audit;
mod audit_regions;
mod audit_store;
mod cdc;
mod cdc_edits;
mod external_groups;
mod features;
mod group_config;
mod identity;
mod in_place;
mod integrity;
mod isolation;
mod keys;
mod logins;
mod maintenance;
mod model;
mod people;
mod scenarios;
mod schemas;
mod webhooks;

/// Where `gold` finds its files, relative to this crate.
const GOLDEN_DIR: &str = "tests/golden";
