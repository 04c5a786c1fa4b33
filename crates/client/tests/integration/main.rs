//! Integration tests of the client library.
//!
//! A test that needs its own process (allocator, log subscriber, connection budget) is a separate file in `tests/`.

#![allow(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

mod middleware;
mod pools;
mod rpc;
// Fixtures.
mod support;

mod clinic;
mod commit;
mod fleet;
mod identity;
mod join;
mod metrics;
mod mock;
mod prometheus;
mod surface;
mod switchover;
mod warm_up;
mod warm_up_fleet;
