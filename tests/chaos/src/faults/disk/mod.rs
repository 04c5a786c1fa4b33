//! Faults of a node's disk.

pub mod bit_flips;
pub mod full;
pub mod read_only;
pub mod stall;
