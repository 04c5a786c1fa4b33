//! Integration tests of the agent, against real PostgreSQL instances.

// Fixtures.
mod bench;
mod seeds;

// Tests.
mod allowlist;
mod last_release;
mod leavings;
mod logins;
mod migrations;
mod neighbours;
mod readiness;
mod rested;
mod second_wall;
mod standbys;
mod steps;
mod trouble;
mod walls;
