//! The load generator that `reeve bench` and `make bench` use.
//!
//! Each workload calls the registry as any client does: with a certificate, and subject to policy and rate limits.

pub mod driver;
pub mod empty;
pub mod resolve;
pub mod tally;
pub mod target;
pub mod watch;
pub mod write;
