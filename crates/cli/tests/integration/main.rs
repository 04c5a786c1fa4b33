//! Integration tests of the `reeve` command, against real fleets.

// Fixtures.
mod admin;
mod ashes;
mod nowhere;
mod page;
mod pty;
#[path = "../../../agent/tests/integration/seeds/mod.rs"]
#[allow(dead_code, reason = "these tests do not revert what they seed")]
mod seeds;
mod webhook;

// Tests.
mod alerts;
mod bundle;
mod clock;
mod completion;
mod connect;
mod explain;
mod foreign_files;
mod group_config;
mod health;
mod isolation;
mod last_release;
mod live;
mod members;
mod mirror;
mod networks;
mod nouns;
mod operations;
mod proxy;
mod records;
mod schema;
mod secrets;
mod secrets_nowhere;
mod tenant_files;
mod tenants;
mod terminal;
mod total_loss;
mod transcripts;
mod turns;
mod waiting;
