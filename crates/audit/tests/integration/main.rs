//! Tests of checkpoints, expiry and verification, on folders and on moto's S3.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod expiry;
mod fixture;
mod object_lock;
mod resuming;
mod tampering;
