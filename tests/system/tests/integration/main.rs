//! Integration tests of the `reeve` command, against real fleets.

mod backups;
mod cluster;
mod console;
mod credentials;
mod external;
mod fixtures;
mod fleet;
mod migrations;
mod online;
mod recovery;
#[path = "../../../agent/tests/integration/violations/mod.rs"]
#[allow(dead_code, reason = "these tests never undo the sample violations")]
mod seeds;
mod sign_in;

mod api_coverage;
mod audit_search;
mod completion;
mod dba;
mod documented_commands;
mod explain;
mod file_overwrite;
mod interactive;
mod terminal;
mod transcripts;
