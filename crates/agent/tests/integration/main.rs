//! Integration tests of the agent, against real PostgreSQL instances.

// Fixtures.
mod bench;
mod seeds;

// Tests.
mod allowlist;
mod instance;
mod last_release;
mod leavings;
mod logins;
mod migrations;
mod neighbours;
mod program;
mod readiness;
mod rested;
mod second_wall;
mod standbys;
mod steps;
mod trouble;
mod tuning;
mod walls;
