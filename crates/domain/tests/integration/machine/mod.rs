//! Tests of the state machine as a whole, and of operations.

pub mod in_place;
pub mod model;
pub mod operations;
pub mod scenarios;
