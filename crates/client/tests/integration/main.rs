//! Integration tests of the client library.
//!
//! A test that needs its process to itself (allocator, log subscriber, connection budget) is a file beside this folder.

#![allow(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

// Fixtures.
mod support;

// Tests.
mod cancel;
mod clinic;
mod door;
mod failover;
mod fleet;
mod hedge;
mod identity;
mod interceptor;
mod join;
mod metrics;
mod mock;
mod prometheus;
mod reset;
mod scale;
mod standby;
mod surface;
mod warm;
mod warm_fleet;
