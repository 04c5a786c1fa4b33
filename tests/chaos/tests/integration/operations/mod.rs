//! Tests that kill a process at each step of an operation.

pub(crate) mod fixture;
mod long;
pub(crate) mod rotation;
