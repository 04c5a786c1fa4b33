//! Scenarios with network faults.

pub mod bridge;
pub mod flapping;
pub mod half_open;
pub mod host_lost;
pub mod lossy;
pub mod one_way;
pub mod slow_snapshot_install;
