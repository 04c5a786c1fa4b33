//! Tests of operations: queueing and archiving.

pub mod archiving;
pub mod queue;
pub mod queue_properties;
