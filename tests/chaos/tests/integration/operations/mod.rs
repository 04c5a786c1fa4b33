//! Tests that kill a process at each step of an operation.

pub(crate) mod fixture;
pub(crate) mod kill_matrix;
pub(crate) mod rotation;
