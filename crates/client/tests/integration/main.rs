//! Integration tests of the client library.
//!
//! Some tests depend on process-wide state: the allocator, the log subscriber or the connection budget. Each such test
//! is a separate file in `tests/`, so that it runs in its own process.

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
mod long;
mod metrics;
mod mock;
mod prometheus;
mod surface;
mod warm_up;
mod warm_up_fleet;
