//! Integration tests of the agent, against real PostgreSQL instances.

mod isolation;
// Fixtures.
mod fixture;
mod violations;

// Tests.
mod admin_pool;
mod admission;
mod allowlist;
mod audit_log;
mod binaries;
mod cdc;
mod freeze_and_quota;
mod guard;
mod health;
mod instance;
mod integrity;
mod last_release;
mod long;
mod migrations;
mod online_copy;
mod restore;
mod rotation;
mod session_settings;
mod standbys;
mod steps;
mod transient_faults;
mod tuning;
