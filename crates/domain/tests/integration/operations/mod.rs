//! Tests of operations: queueing, password rotation and archiving.

pub(crate) mod archiving;
pub(crate) mod queue;
pub(crate) mod queue_properties;
pub(crate) mod rotation;
