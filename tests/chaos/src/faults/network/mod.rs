//! Faults on the links between processes.

pub mod degraded;
pub mod follower_frozen;
pub mod packet_loss;
pub mod partition;
