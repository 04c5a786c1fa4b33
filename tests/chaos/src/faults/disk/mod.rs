//! Disk faults.

pub mod bit_flips;
pub mod full;
pub mod read_only;
pub mod slow;
pub mod stall;
