//! Observes a running process from outside.

pub mod memory;
pub mod metrics;
pub mod strace;
