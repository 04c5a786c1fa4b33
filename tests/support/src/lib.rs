//! Servers that the tests of several crates share.

pub mod s3;
