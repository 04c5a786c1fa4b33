//! Compatibility tests of the gRPC API.

#![allow(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

mod domains;
mod wire_compatibility;
